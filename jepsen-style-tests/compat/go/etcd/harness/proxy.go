package harness

import (
	"net"
	"net/url"
	"sync"
	"time"
)

// Proxy forwards TCP connections along a route that can change.
type Proxy struct {
	Address     string
	mutex       sync.Mutex
	route       Route
	connections []net.Conn
}

// A Route returns the URLs to try for a new connection, in order. A proxy calls it for one connection at a time.
type Route func() []string

func RouteTo(targetURL string) Route { return func() []string { return []string{targetURL} } }

// A Gate delays the data of one connection, in both directions, for as long as it returns false.
type Gate func() bool

func OpenGate(net.Conn) Gate { return func() bool { return true } }

// NewProxy listens until the program ends.
func NewProxy(route Route, newGate func(net.Conn) Gate) *Proxy {
	listener := Must(net.Listen("tcp", FreeAddress()))
	p := &Proxy{Address: listener.Addr().String(), route: route}
	go func() {
		for {
			caller := Must(listener.Accept())
			go func() { p.connect(caller, newGate(caller)) }()
		}
	}()
	return p
}

// MoveTo also closes all connections, as a load balancer must.
func (p *Proxy) MoveTo(targetURL string) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for _, connection := range p.connections {
		connection.Close()
	}
	p.route, p.connections = RouteTo(targetURL), nil
}

func (p *Proxy) connect(caller net.Conn, isOpen Gate) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	for _, target := range p.route() {
		if callee, err := net.Dial("tcp", Must(url.Parse(target)).Host); err == nil {
			p.connections = append(p.connections, caller)
			go forward(caller, callee, isOpen)
			go forward(callee, caller, isOpen)
			return
		}
	}
	caller.Close()
}

func forward(from, to net.Conn, isOpen Gate) {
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
