package harness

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
	"sync/atomic"
	"syscall"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Below the kernel's range for outgoing connections, which could take the port of a killed member.
var lastPort = 12000 + rand.IntN(20000)

// FreeAddress returns another loopback address at each call.
func FreeAddress() string {
	for {
		lastPort++
		if listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", lastPort)); err == nil {
			listener.Close()
			return listener.Addr().String()
		}
	}
}

// Member is a process of etcd or Holdfast.
type Member struct {
	Name, DataDir, Endpoint string
	// Equal, unless a proxy is in between.
	ListenPeerURL, PeerURL string
	command                []string
	process                atomic.Pointer[os.Process]
	isKilled               atomic.Bool
	exited                 chan struct{}
}

// Start ends the program if the member exits by itself. The kernel kills the member when the program ends.
func (m *Member) Start() {
	path := m.DataDir + ".log"
	output := Must(os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600))
	defer output.Close()
	command := exec.Command(m.command[0], m.command[1:]...)
	command.Stdout, command.Stderr = output, output
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	m.exited = make(chan struct{})
	m.isKilled.Store(false)
	Check(command.Start())
	m.process.Store(command.Process)
	go func() {
		if err := command.Wait(); !m.isKilled.Load() {
			log.Fatalf("%s has exited: %v; see %s", m.Name, err, path)
		}
		close(m.exited)
	}()
}

// Process returns the newest process, or nil before the first start.
func (m *Member) Process() *os.Process { return m.process.Load() }

// Stop sends a signal, and waits for the exit.
func (m *Member) Stop(signal syscall.Signal) {
	log.Printf("stopping %s: %v", m.Name, signal)
	m.isKilled.Store(true)
	Check(m.Process().Signal(signal))
	<-m.exited
}

func (m *Member) Kill() { m.Stop(syscall.SIGKILL) }

// Cluster has three members.
type Cluster struct {
	Name      string
	Members   []*Member
	Endpoints []string
	// The members wait for `holdfastctl init`.
	NeedsInit bool
	// Set by the caller.
	Root *clientv3.Client
}

// NewCluster chooses addresses, and starts nothing. The scheme is that of the client URLs.
func NewCluster(folder, name, scheme string) *Cluster {
	c := &Cluster{Name: name}
	for number := range 3 {
		m := &Member{Name: fmt.Sprint(name, number), Endpoint: scheme + "://" + FreeAddress()}
		m.DataDir, m.PeerURL = filepath.Join(folder, m.Name), "http://"+FreeAddress()
		m.ListenPeerURL = m.PeerURL
		c.Members, c.Endpoints = append(c.Members, m), append(c.Endpoints, m.Endpoint)
	}
	return c
}

// Start starts all members. `command` returns the start of a member's command line.
func (c *Cluster) Start(command func(number int) []string) *Cluster {
	var urls, namedURLs []string
	for _, m := range c.Members {
		urls, namedURLs = append(urls, m.PeerURL), append(namedURLs, m.Name+"="+m.PeerURL)
	}
	peers := []string{"--initial-cluster", strings.Join(namedURLs, ",")}
	if c.NeedsInit {
		peers = []string{"--join", strings.Join(urls, ",")}
	}
	for number, m := range c.Members {
		m.command = slices.Concat(command(number), peers, []string{
			"--name", m.Name, "--data-dir", m.DataDir, "--initial-cluster-token", c.Name,
			"--listen-client-urls", m.Endpoint, "--advertise-client-urls", m.Endpoint,
			"--listen-peer-urls", m.ListenPeerURL, "--initial-advertise-peer-urls", m.PeerURL})
		m.Start()
	}
	return c
}

// Leader waits until all members answer, and one of them leads.
func (c *Cluster) Leader() *Member {
	return Retry("a leader", func(ctx context.Context) (leader *Member, _ error) {
		for _, m := range c.Members {
			status, err := c.Root.Status(ctx, m.Endpoint)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", m.Name, err)
			} else if status.Leader != 0 && status.Leader == status.Header.MemberId {
				leader = m
			}
		}
		if leader == nil {
			return nil, errors.New("no member leads")
		}
		return leader, nil
	})
}

// Victims returns mostly the leader, or else any member, or all.
func (c *Cluster) Victims() []*Member {
	leader := []*Member{c.Leader()}
	return [][]*Member{leader, leader, leader, {c.Members[rand.IntN(len(c.Members))]}, c.Members}[rand.IntN(5)]
}
