package main

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	. "holdfast/compat/etcd/harness"
)

// proxy forwards TCP connections to a target that can change.
type proxy struct {
	url         string
	mutex       sync.Mutex
	target      string
	connections []net.Conn
}

// A gate delays the data of one connection, in both directions, for as long as it returns false.
type gate func() bool

func openGate(net.Conn) gate { return func() bool { return true } }

func newProxy(targetURL string, newGate func(net.Conn) gate) *proxy {
	listener := Must(net.Listen("tcp", FreeAddress()))
	p := &proxy{url: "http://" + listener.Addr().String()}
	p.moveTo(targetURL)
	go func() {
		for {
			caller := Must(listener.Accept())
			go func() { p.connect(caller, newGate(caller)) }()
		}
	}()
	return p
}

// moveTo also closes all connections, as a load balancer must.
func (p *proxy) moveTo(targetURL string) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for _, connection := range p.connections {
		connection.Close()
	}
	p.target, p.connections = strings.TrimPrefix(targetURL, "http://"), nil
}

func (p *proxy) connect(caller net.Conn, isOpen gate) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	callee, err := net.Dial("tcp", p.target)
	if err != nil {
		caller.Close()
		return
	}
	p.connections = append(p.connections, caller)
	go forward(caller, callee, isOpen)
	go forward(callee, caller, isOpen)
}

func forward(from, to net.Conn, isOpen gate) {
	defer from.Close()
	defer to.Close()
	buffer := make([]byte, 32<<10)
	for {
		length, err := from.Read(buffer)
		for !isOpen() {
			time.Sleep(10 * time.Millisecond)
		}
		if err != nil {
			return
		} else if _, err := to.Write(buffer[:length]); err != nil {
			return
		}
	}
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
