package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	. "holdfast/compat/etcd/harness"
)

// cluster has a proxy before each peer port, so that a member can be cut off from the others.
type cluster struct {
	*Cluster
	isolated atomic.Pointer[Member]
}

func newCluster(name string) *cluster {
	c := &cluster{Cluster: NewCluster(*folder, name, "http", 3)}
	for _, callee := range c.Members {
		callee.PeerURL = "http://" + NewProxy(RouteTo(callee.ListenPeerURL), func(connection net.Conn) Gate {
			// Only when needed, because the search is slow.
			caller := sync.OnceValue(func() *Member { return findCaller(connection, c.Members) })
			return func() bool {
				isolated := c.isolated.Load()
				return isolated == nil || isolated != callee && isolated != caller()
			}
		}).Address
	}
	reconnect := backoff.Config{BaseDelay: PollInterval, Multiplier: 2, MaxDelay: time.Second}
	option := grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: RequestTimeout})
	c.Root = Must(clientv3.New(clientv3.Config{
		Endpoints: c.Endpoints, DialOptions: []grpc.DialOption{option}, Logger: zap.NewNop()}))
	return c
}

// findCaller returns the member that has opened a connection, or nil. All members have the same IP address, so it
// searches their descriptors for the socket.
func findCaller(connection net.Conn, members []*Member) *Member {
	hasPort := func(field string, address net.Addr) bool {
		return strings.HasSuffix(field, fmt.Sprintf(":%04X", address.(*net.TCPAddr).Port))
	}
	var sockets []string
	// The kernel may skip a line of the table while other sockets close.
	for attempt := 0; attempt < 3 && sockets == nil; attempt++ {
		for line := range strings.Lines(string(Must(os.ReadFile("/proc/net/tcp")))) {
			columns := strings.Fields(line)
			if hasPort(columns[1], connection.RemoteAddr()) && hasPort(columns[2], connection.LocalAddr()) {
				sockets = append(sockets, "socket:["+columns[9]+"]")
			}
		}
	}
	for _, m := range members {
		if m.Process() == nil {
			continue
		}
		for _, descriptor := range Must(filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", m.Process().Pid))) {
			if link, _ := os.Readlink(descriptor); slices.Contains(sockets, link) {
				return m
			}
		}
	}
	return nil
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
