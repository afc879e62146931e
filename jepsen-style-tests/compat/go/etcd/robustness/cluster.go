package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	. "holdfast/compat/etcd/harness"
)

type cluster struct{ *Cluster }

func newCluster(name string) *cluster {
	c := &cluster{Cluster: NewCluster(*folder, name, "http", 3)}
	c.AddPeerProxies()
	reconnect := backoff.Config{BaseDelay: PollInterval, Multiplier: 2, MaxDelay: time.Second}
	option := grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: RequestTimeout})
	c.Root = Must(clientv3.New(clientv3.Config{
		Endpoints: c.Endpoints, DialOptions: []grpc.DialOption{option}, Logger: zap.NewNop()}))
	return c
}

// clientEndpoint returns the URL of a member, or of the agent.
func (c *cluster) clientEndpoint(member int) string {
	endpoints := c.ClientEndpoints()
	return endpoints[member%len(endpoints)]
}

// Idle watches get progress notifications, which the validator checks.
var progressFlags = []string{"--watch-progress-notify-interval", "100ms"}

func (c *cluster) archive() string { return filepath.Join(*folder, c.Name+"-archive") }

// startHoldfast passes the arguments, if there are any, to `holdfastctl init`.
func (c *cluster) startHoldfast(initArgs ...string) *cluster {
	c.NeedsInit = len(initArgs) > 0
	Check(os.Mkdir(c.archive(), 0o700))
	flags := append([]string{"--archive-url", c.archive()}, progressFlags...)
	if rand.IntN(2) == 0 {
		log.Println(c.Name, "keeps a short log, so that members need snapshots")
		flags = append(flags, "--snapshot-count", "50", "--snapshot-catchup-entries", "10")
	}
	c.StartHoldfast(*binFolder, flags...)
	if c.NeedsInit {
		Retry("a new cluster", func(context.Context) ([]byte, error) {
			return c.control(append([]string{"init"}, initArgs...)...)
		})
	}
	c.awaitBase()
	return c
}

// awaitBase returns when all later writes will be in the archive, and another cluster can follow that.
func (c *cluster) awaitBase() {
	Retry("a base of "+c.Name, func(context.Context) (any, error) {
		if len(Must(filepath.Glob(filepath.Join(c.archive(), "*/bases/[0-9]*")))) == 0 {
			return nil, errors.New("the archive has none")
		}
		return nil, nil
	})
}

// control runs holdfastctl, and returns its standard output.
func (c *cluster) control(args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), StepTimeout)
	defer cancel()
	command := exec.CommandContext(ctx, filepath.Join(*binFolder, "holdfastctl"),
		slices.Concat([]string{"--endpoints", strings.Join(c.Endpoints, ",")}, args)...)
	command.Stderr = os.Stderr
	output, err := command.Output()
	log.Printf("%s: %s: error %v\n%s", c.Name, strings.Join(args, " "), err, output)
	return output, err
}

func (c *cluster) revision(ctx context.Context) (int64, error) {
	response, err := c.Root.Get(ctx, lastKey)
	if err != nil {
		return 0, err
	}
	return response.Header.Revision, nil
}

// awaitWrites returns when the traffic has made some more revisions, so that no fault meets an idle cluster.
func (c *cluster) awaitWrites() {
	const revisions = 50
	goal := Retry("the revision", c.revision) + revisions
	Retry("writes at "+c.Name, func(ctx context.Context) (any, error) {
		revision, err := c.revision(ctx)
		if err == nil && revision < goal {
			err = fmt.Errorf("revision %d of %d", revision, goal)
		}
		return nil, err
	})
}

func (c *cluster) killAll() {
	log.Println("killing", c.Name)
	c.Kill()
}

func (c *cluster) startAll() {
	for _, m := range c.Members {
		m.Start()
	}
}
