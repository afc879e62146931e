package main

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	. "holdfast/compat/etcd/harness"
)

// client is etcd's Go client, which can move to another cluster with its open watches and sessions.
type client struct {
	*clientv3.Client
	hasMoved    atomic.Bool
	mutex       sync.Mutex
	connections []net.Conn
}

// connect logs in by the certificate if the user is empty. Each user's password is its name.
func connect(endpoints []string, certificate *tls.Config, user string) *client {
	c := &client{}
	// gRPC's own backoff would keep a restarted member out of much of a round.
	reconnect := backoff.Config{BaseDelay: PollInterval, Multiplier: 2, MaxDelay: time.Second}
	options := []grpc.DialOption{
		grpc.WithContextDialer(c.dial),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: RequestTimeout}),
	}
	// A session also ends if its first renewal takes longer than the dial timeout.
	c.Client = Retry("a connection", func(context.Context) (*clientv3.Client, error) {
		return clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: certificate, Username: user, Password: user,
			DialTimeout: sessionTTL * time.Second, DialOptions: options, Logger: zap.NewNop()})
	})
	return c
}

func (c *client) dial(ctx context.Context, address string) (net.Conn, error) {
	connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if err == nil {
		c.connections = append(c.connections, connection)
	}
	return connection, err
}

// moveTo also closes the connections, because open streams would stay on them.
func (c *client) moveTo(target *Cluster) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.SetEndpoints(target.Endpoints...)
	for _, connection := range c.connections {
		connection.Close()
	}
	c.hasMoved.Store(true)
}
