package clientv3

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	// startLimit is generous, because the machine may be busy.
	startLimit = time.Minute
	logTail    = 20
)

// cluster is a number of server processes on loopback ports.
type cluster struct {
	t       testing.TB
	members []*member
	scheme  string
	tls     *tls.Config
}

type member struct {
	name, client string
	args         []string
	log          string
	process      *exec.Cmd
}

type security struct {
	flags  []string
	client *tls.Config
}

// startCluster starts the program `etcd` of the PATH, with etcd's flags, and stops it when the test ends.
func startCluster(t testing.TB, size int, secure *security, flags ...string) *cluster {
	t.Helper()
	c := &cluster{t: t, scheme: "http"}
	if secure != nil {
		c.scheme, c.tls = "https", secure.client
		flags = append(flags, secure.flags...)
	}
	folder := t.TempDir()
	var peers, initialMembers []string
	ports := freePorts(t, 2*size)
	for i := range size {
		peers = append(peers, fmt.Sprintf("http://127.0.0.1:%d", ports[size+i]))
		initialMembers = append(initialMembers, fmt.Sprintf("m%d=%s", i, peers[i]))
	}
	for i := range size {
		client := fmt.Sprintf("%s://127.0.0.1:%d", c.scheme, ports[i])
		name := fmt.Sprintf("m%d", i)
		args := append([]string{
			"--name", name, "--data-dir", filepath.Join(folder, name),
			"--listen-client-urls", client, "--advertise-client-urls", client,
			"--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i],
			"--initial-cluster", strings.Join(initialMembers, ","), "--initial-cluster-token", t.Name(),
			"--watch-progress-notify-interval", "1s",
		}, flags...)
		log := filepath.Join(folder, name+".log")
		c.members = append(c.members, &member{name: name, client: client, args: args, log: log})
	}
	t.Cleanup(c.stop)
	for i := range c.members {
		c.start(i)
	}
	client := c.client()
	c.awaitLeader(client)
	c.awaitPublished(client)
	return c
}

// awaitPublished waits until the member list has all names and client URLs. Holdfast answers before it has published
// them, etcd does not.
func (c *cluster) awaitPublished(client *clientv3.Client) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), startLimit)
	defer cancel()
	for ctx.Err() == nil {
		list, err := client.MemberList(ctx)
		published := 0
		for i := 0; err == nil && i < len(list.Members); i++ {
			published += min(1, len(list.Members[i].ClientURLs))
		}
		if published == len(c.members) {
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
	c.t.Fatal("the members did not publish their URLs")
}

// freePorts keeps all ports open until the last one is chosen, so that they differ.
func freePorts(t testing.TB, count int) []int {
	t.Helper()
	var ports []int
	for range count {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer listener.Close()
		ports = append(ports, listener.Addr().(*net.TCPAddr).Port)
	}
	return ports
}

func (c *cluster) start(i int) {
	c.t.Helper()
	m := c.members[i]
	log, err := os.OpenFile(m.log, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		c.t.Fatal(err)
	}
	defer log.Close()
	m.process = exec.Command("etcd", m.args...)
	m.process.Stdout, m.process.Stderr = log, log
	if err := m.process.Start(); err != nil {
		c.t.Fatalf("no server: %v; put `etcd` into the PATH", err)
	}
}

func (c *cluster) kill(i int) { c.end(i, syscall.SIGKILL) }

func (c *cluster) end(i int, signal os.Signal) {
	if m := c.members[i]; m.process != nil {
		_ = m.process.Process.Signal(signal)
		_ = m.process.Wait()
		m.process = nil
	}
}

func (c *cluster) stop() {
	for i, m := range c.members {
		c.end(i, syscall.SIGKILL)
		if text, err := os.ReadFile(m.log); err == nil && c.t.Failed() {
			lines := strings.Split(strings.TrimSpace(string(text)), "\n")
			c.t.Logf("end of the log of %s:\n%s", m.name, strings.Join(lines[max(0, len(lines)-logTail):], "\n"))
		}
	}
}

func (c *cluster) endpoints() []string {
	var urls []string
	for _, m := range c.members {
		urls = append(urls, m.client)
	}
	return urls
}

// client connects to the members named by change, or else to all, and is closed when the test ends.
func (c *cluster) client(change ...func(*clientv3.Config)) *clientv3.Client {
	c.t.Helper()
	config := clientv3.Config{Endpoints: c.endpoints(), DialTimeout: 10 * time.Second, TLS: c.tls, Logger: zap.NewNop()}
	for _, change := range change {
		change(&config)
	}
	client, err := clientv3.New(config)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

func at(endpoints ...string) func(*clientv3.Config) {
	return func(config *clientv3.Config) { config.Endpoints = endpoints }
}

func as(name, password string) func(*clientv3.Config) {
	return func(config *clientv3.Config) { config.Username, config.Password = name, password }
}

// awaitApplied returns once all members of a client have applied its writes. The client spreads its calls over them,
// and a watch or a serializable read sees only what its own member has applied.
func awaitApplied(ctx context.Context, client *clientv3.Client) {
	for _, endpoint := range client.Endpoints() {
		member := must(clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()}))
		must(member.Get(ctx, "any"))
		_ = member.Close()
	}
}

// awaitLeader returns the number of the leader, once all running members agree on it and a read succeeds.
func (c *cluster) awaitLeader(client *clientv3.Client) int {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), startLimit)
	defer cancel()
	for ctx.Err() == nil {
		if leader, agreed := c.leader(ctx, client); agreed {
			if _, err := client.Get(ctx, "ready"); err == nil {
				return leader
			}
		}
		time.Sleep(50 * time.Millisecond)
	}
	c.t.Fatal("the members found no leader")
	return -1
}

func (c *cluster) leader(ctx context.Context, client *clientv3.Client) (int, bool) {
	leader, named := -1, uint64(0)
	for i, m := range c.members {
		if m.process == nil {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, 2*time.Second)
		status, err := client.Status(limited, m.client)
		cancel()
		if err != nil || status.Leader == 0 || (named != 0 && named != status.Leader) {
			return -1, false
		}
		named = status.Leader
		if status.Header.MemberId == status.Leader {
			leader = i
		}
	}
	return leader, leader >= 0
}
