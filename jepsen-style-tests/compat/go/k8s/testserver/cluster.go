package testserver

import (
	"context"
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Time for a member to start and answer a linearizable read.
const startTimeout = 60 * time.Second

// Ports below the kernel's range for outgoing connections.
const firstPort, lastPort = 12000, 32000

var (
	portsMutex sync.Mutex
	portsTaken = map[int]bool{}
)

// FreePorts returns ports that are free and that this process has not used before.
func FreePorts(count int) []int {
	portsMutex.Lock()
	defer portsMutex.Unlock()
	var ports []int
	for len(ports) < count {
		port := firstPort + rand.IntN(lastPort-firstPort)
		listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err != nil {
			continue
		}
		listener.Close()
		if !portsTaken[port] {
			portsTaken[port] = true
			ports = append(ports, port)
		}
	}
	return ports
}

// Cluster is a set of server processes on this machine: etcd, or holdfast called etcd.
type Cluster struct {
	binary  string
	folder  string
	flags   []string
	clients []string
	peers   []string
	members []*exec.Cmd
}

// NewCluster describes a cluster whose data and logs are in a folder. Start starts its members.
func NewCluster(binary, folder, scheme string, members int, flags ...string) *Cluster {
	cluster := &Cluster{binary: binary, folder: folder, flags: flags, members: make([]*exec.Cmd, members)}
	ports := FreePorts(2 * members)
	for i := range members {
		cluster.clients = append(cluster.clients, fmt.Sprintf("%s://localhost:%d", scheme, ports[i]))
		cluster.peers = append(cluster.peers, fmt.Sprintf("http://127.0.0.1:%d", ports[members+i]))
	}
	return cluster
}

// Endpoints returns the client URLs of all members.
func (c *Cluster) Endpoints() []string { return c.clients }

// LogFile returns the path of a member's log.
func (c *Cluster) LogFile(member int) string {
	return filepath.Join(c.folder, name(member)+".log")
}

// name returns a member's name, which is also its data directory.
func name(member int) string { return fmt.Sprintf("m%d", member) }

// identity returns the flags that a member needs to start, and also to restore a snapshot.
func (c *Cluster) identity(member int) []string {
	var all []string
	for i, peer := range c.peers {
		all = append(all, name(i)+"="+peer)
	}
	return []string{
		"--name", name(member),
		"--data-dir", filepath.Join(c.folder, name(member)),
		"--initial-advertise-peer-urls", c.peers[member],
		"--initial-cluster", strings.Join(all, ","),
	}
}

// Restore creates the data directories of all members of an etcd from a snapshot.
func (c *Cluster) Restore(etcdutl, snapshot string) error {
	for i := range c.members {
		args := append([]string{"snapshot", "restore", snapshot}, c.identity(i)...)
		command := exec.Command(etcdutl, args...)
		if output, err := command.CombinedOutput(); err != nil {
			return fmt.Errorf("etcdutl snapshot restore: %w: %s", err, output)
		}
	}
	return nil
}

// Start starts a member, also again after Stop. The kernel kills the member when this process ends.
func (c *Cluster) Start(member int) error {
	log, err := os.OpenFile(c.LogFile(member), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	flags := append(c.identity(member),
		"--listen-client-urls", strings.Replace(c.clients[member], "localhost", "127.0.0.1", 1),
		"--advertise-client-urls", c.clients[member],
		"--listen-peer-urls", c.peers[member],
		"--log-level", "warn")
	process := exec.Command(c.binary, append(flags, c.flags...)...)
	process.Stdout, process.Stderr = log, log
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := process.Start(); err != nil {
		return err
	}
	c.members[member] = process
	return nil
}

// StartAll starts all members and waits until they are ready.
func (c *Cluster) StartAll(tls *tls.Config) error {
	for i := range c.members {
		if err := c.Start(i); err != nil {
			return err
		}
	}
	for i := range c.members {
		if err := c.WaitReady(i, tls); err != nil {
			return err
		}
	}
	return nil
}

// Stop sends a signal to a member and waits until it has exited.
func (c *Cluster) Stop(member int, signal os.Signal) {
	process := c.members[member]
	if process == nil {
		return
	}
	c.members[member] = nil
	process.Process.Signal(signal)
	timer := time.AfterFunc(startTimeout, func() { process.Process.Kill() })
	defer timer.Stop()
	process.Wait()
}

// Close kills all members.
func (c *Cluster) Close() {
	for i := range c.members {
		c.Stop(i, os.Kill)
	}
}

// WaitReady waits until a member answers a linearizable read.
func (c *Cluster) WaitReady(member int, tls *tls.Config) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: c.clients[member : member+1], TLS: tls, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer client.Close()
	for deadline := time.Now().Add(startTimeout); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		_, err = client.Get(ctx, "ready")
		cancel()
		if err == nil {
			return nil
		}
	}
	return fmt.Errorf("member not ready after %s: m%d: %w", startTimeout, member, err)
}
