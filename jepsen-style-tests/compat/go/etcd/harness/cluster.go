package harness

import (
	"context"
	"crypto/tls"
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
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Below the kernel's range for outgoing connections, which could take the port of a killed member.
const firstPort, portCount = 12000, 20000

var (
	portOffset = rand.Int64N(portCount)
	portsTried atomic.Int64
)

// FreeAddress returns another loopback address at each call.
func FreeAddress() string {
	for {
		port := firstPort + (portOffset+portsTried.Add(1))%portCount
		if listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			listener.Close()
			return listener.Addr().String()
		}
	}
}

// StartProcess starts a program that appends its output to a file. The kernel kills it when this process ends.
func StartProcess(program, logFile string, arguments ...string) (*exec.Cmd, error) {
	output, err := os.OpenFile(logFile, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer output.Close()
	command := exec.Command(program, arguments...)
	command.Stdout, command.Stderr = output, output
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command, command.Start()
}

// Member is a process of etcd or Holdfast, or an agent.
type Member struct {
	Name, DataDir, Endpoint string
	// Equal, unless a proxy is in between.
	ListenPeerURL, PeerURL string
	// The program and its arguments. A change takes effect at the next start.
	Command   []string
	cluster   *Cluster
	process   atomic.Pointer[os.Process]
	isStarted atomic.Bool
	exited    chan struct{}
}

func (m *Member) logFile() string { return m.DataDir + ".log" }

// Start starts a member again after Stop. The program ends if the member exits by itself, except in a test.
func (m *Member) Start() {
	command := Must(StartProcess(m.Command[0], m.logFile(), m.Command[1:]...))
	m.exited = make(chan struct{})
	m.isStarted.Store(true)
	m.process.Store(command.Process)
	go func() {
		if err := command.Wait(); m.isStarted.Load() && !m.cluster.isInTest {
			log.Fatalf("%s has exited: %v; see %s", m.Name, err, m.logFile())
		}
		close(m.exited)
	}()
}

// Process returns the newest process, or nil before the first start.
func (m *Member) Process() *os.Process { return m.process.Load() }

// Stop sends a signal, and waits for the exit. It does nothing if the member is stopped already.
func (m *Member) Stop(signal syscall.Signal) {
	if !m.isStarted.Swap(false) {
		return
	}
	if err := m.Process().Signal(signal); !m.cluster.isInTest {
		Check(err)
	}
	select {
	case <-m.exited:
	case <-time.After(StepTimeout):
		log.Fatalf("timeout: the exit of %s; see %s", m.Name, m.logFile())
	}
}

func (m *Member) Kill() { m.Stop(syscall.SIGKILL) }

// AwaitReady waits until each of the members answers a linearizable read.
func AwaitReady(tls *tls.Config, members ...*Member) error {
	for _, m := range members {
		client := Must(clientv3.New(clientv3.Config{Endpoints: []string{m.Endpoint}, TLS: tls, Logger: zap.NewNop()}))
		_, err := Await(func(ctx context.Context) (any, error) { return client.Get(ctx, "ready") })
		client.Close()
		if err != nil {
			return fmt.Errorf("member not ready: %s: %w", m.Name, err)
		}
	}
	return nil
}

// Cluster is a set of members on loopback ports.
type Cluster struct {
	Name      string
	Members   []*Member
	Endpoints []string
	// The members wait for `holdfastctl init`.
	NeedsInit bool
	// Set by the caller.
	Root *clientv3.Client
	// For each agent, if the members have TLS.
	AgentFlags []string
	agents     []*Member
	// What ClientEndpoints has returned for each list of members.
	agentEndpoints map[string]string
	isolated       atomic.Pointer[Member]
	folder, scheme string
	isInTest       bool
}

// NewCluster chooses addresses, and starts nothing. The scheme is that of the client URLs.
func NewCluster(folder, name, scheme string, size int) *Cluster {
	c := &Cluster{Name: name, folder: folder, scheme: scheme, agentEndpoints: map[string]string{}}
	for range size {
		c.NewMember()
	}
	return c
}

// Test is the part of testing.TB that a cluster needs.
type Test interface {
	Cleanup(func())
	Failed() bool
	Logf(format string, args ...any)
	TempDir() string
}

// NewTestCluster is NewCluster for one test. Its end kills the members, and after a failure shows their last log lines.
func NewTestCluster(t Test, scheme string, size int) *Cluster {
	const logLines = 20
	c := NewCluster(t.TempDir(), "m", scheme, size)
	c.isInTest = true
	t.Cleanup(func() {
		c.Kill()
		c.KillAgents()
		for _, m := range slices.Concat(c.Members, c.agents) {
			if text, err := os.ReadFile(m.logFile()); err == nil && t.Failed() {
				lines := strings.Split(strings.TrimSpace(string(text)), "\n")
				t.Logf("end of the log of %s:\n%s", m.Name, strings.Join(lines[max(0, len(lines)-logLines):], "\n"))
			}
		}
	})
	return c
}

// NewMember chooses the name and the addresses of one more member.
func (c *Cluster) NewMember() *Member {
	m := &Member{Name: fmt.Sprint(c.Name, len(c.Members)), Endpoint: c.scheme + "://" + FreeAddress(), cluster: c}
	m.DataDir = filepath.Join(c.folder, m.Name)
	m.PeerURL = "http://" + FreeAddress()
	m.ListenPeerURL = m.PeerURL
	c.Members = append(c.Members, m)
	c.Endpoints = append(c.Endpoints, m.Endpoint)
	return m
}

// identity returns the flags that a member needs to start, and also to restore a snapshot.
func (c *Cluster) identity(m *Member) []string {
	var urls, namedURLs []string
	for _, peer := range c.Members {
		urls = append(urls, peer.PeerURL)
		namedURLs = append(namedURLs, peer.Name+"="+peer.PeerURL)
	}
	peers := []string{"--initial-cluster", strings.Join(namedURLs, ",")}
	if c.NeedsInit {
		peers = []string{"--join", strings.Join(urls, ",")}
	}
	return append(peers, "--name", m.Name, "--data-dir", m.DataDir,
		"--initial-cluster-token", c.Name, "--initial-advertise-peer-urls", m.PeerURL)
}

// Restore creates the data directories of all members of an etcd from a snapshot.
func (c *Cluster) Restore(etcdutl, snapshot string) error {
	for _, m := range c.Members {
		command := exec.Command(etcdutl, append([]string{"snapshot", "restore", snapshot}, c.identity(m)...)...)
		if output, err := command.CombinedOutput(); err != nil {
			return fmt.Errorf("etcdutl snapshot restore: %w: %s", err, output)
		}
	}
	return nil
}

// StartMember starts a member for the first time. The flags come last, so they override those of the cluster.
func (c *Cluster) StartMember(m *Member, program []string, flags ...string) {
	m.Command = slices.Concat(program, c.identity(m), []string{"--listen-peer-urls", m.ListenPeerURL,
		"--listen-client-urls", m.Endpoint, "--advertise-client-urls", m.Endpoint}, flags)
	m.Start()
}

// Start starts all members. The program is etcd, or Holdfast under the name `etcd`.
func (c *Cluster) Start(program string, flags ...string) {
	for _, m := range c.Members {
		c.StartMember(m, []string{program}, flags...)
	}
}

// StartHoldfast starts all members with `holdfast serve`, each in its own zone.
func (c *Cluster) StartHoldfast(binFolder string, flags ...string) {
	for number, m := range c.Members {
		program := []string{filepath.Join(binFolder, "holdfast"), "serve", "--zone", fmt.Sprint("z", number)}
		c.StartMember(m, program, flags...)
	}
}

// Kill kills all members.
func (c *Cluster) Kill() {
	for _, m := range c.Members {
		m.Kill()
	}
}

// FindLeader returns the number of the leader, if all members that are not stopped answer and agree on it.
func (c *Cluster) FindLeader(ctx context.Context, client *clientv3.Client) (int, error) {
	leader := -1
	named := map[uint64]bool{}
	for number, m := range c.Members {
		if !m.isStarted.Load() {
			continue
		}
		status, err := client.Status(ctx, m.Endpoint)
		if err != nil {
			return -1, fmt.Errorf("%s: %w", m.Name, err)
		}
		named[status.Leader] = true
		if status.Leader != 0 && status.Leader == status.Header.MemberId {
			leader = number
		}
	}
	if leader < 0 || len(named) > 1 {
		return -1, errors.New("the members agree on no leader")
	}
	return leader, nil
}

// Leader waits until FindLeader succeeds.
func (c *Cluster) Leader() *Member {
	return c.Members[Retry("a leader", func(ctx context.Context) (int, error) { return c.FindLeader(ctx, c.Root) })]
}

// Victims returns mostly the leader, or else any member, or all.
func (c *Cluster) Victims() []*Member {
	leader := []*Member{c.Leader()}
	return [][]*Member{leader, leader, leader, {c.Members[rand.IntN(len(c.Members))]}, c.Members}[rand.IntN(5)]
}
