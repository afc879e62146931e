package harness

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// AddPeerProxies puts a proxy before each peer port, which Isolate needs. Call it before the members start.
func (c *Cluster) AddPeerProxies() {
	for _, callee := range c.Members {
		callee.PeerURL = "http://" + NewProxy(RouteTo(callee.ListenPeerURL), func(connection net.Conn) Gate {
			caller := sync.OnceValue(func() *Member { return findCaller(connection, c.Members) })
			// The search is slow. At the start of a partition, it would hold up the links between the other members.
			go caller()
			return func() bool {
				isolated := c.isolated.Load()
				return isolated == nil || isolated != callee && isolated != caller()
			}
		}).Address
	}
}

// Isolate cuts a member off from its peers, but not from its clients. It returns when another member leads.
func (c *Cluster) Isolate(victim *Member) {
	c.isolated.Store(victim)
	Retry("a leader without "+victim.Name, func(ctx context.Context) (any, error) {
		for _, m := range c.Members {
			if m == victim {
				continue
			}
			if status, err := c.Root.Status(ctx, m.Endpoint); err == nil && status.Leader == status.Header.MemberId {
				return nil, nil
			}
		}
		return nil, errors.New("no other member leads")
	})
}

// Reconnect undoes Isolate.
func (c *Cluster) Reconnect() { c.isolated.Store(nil) }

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
		process := m.Process()
		if process == nil {
			continue
		}
		for _, descriptor := range Must(filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", process.Pid))) {
			if link, _ := os.Readlink(descriptor); slices.Contains(sockets, link) {
				return m
			}
		}
	}
	return nil
}
