package clientv3

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// TestFailover kills the leader under a writer, a watch, a kept lease and a lock.
func TestFailover(t *testing.T) {
	cluster := startCluster(t, 3, nil)
	a, ctx := record(t)
	c := cluster.client(func(config *clientv3.Config) {
		config.DialKeepAliveTime, config.DialKeepAliveTimeout = time.Second, time.Second
	})
	session := a.session(c, concurrency.WithTTL(20))
	lock := concurrency.NewMutex(session, "lock")
	a.done("lock", lock.Lock(ctx))
	watch := c.Watch(clientv3.WithRequireLeader(ctx), "n/", clientv3.WithPrefix(), clientv3.WithRev(1))

	const writes = 60
	leader := cluster.awaitLeader(c)
	for i := range writes {
		switch i {
		case 20:
			cluster.Members[leader].Kill()
		case 40:
			cluster.Members[leader].Start()
		}
		a.putUntilDone(ctx, c, fmt.Sprintf("n/%02d", i))
	}
	cluster.awaitLeader(c)
	a.sees(ctx, c, watch, writes)
	a.to("write as the owner of the lock")(c.Txn(ctx).If(lock.IsOwner()).Then(clientv3.OpGet("n/", clientv3.WithPrefix(),
		clientv3.WithCountOnly(), clientv3.WithRev(must(c.Get(ctx, "n/59")).Kvs[0].CreateRevision))).Commit())
}

// putUntilDone repeats writes with an unknown outcome, which the client does not do.
func (a *answers) putUntilDone(ctx context.Context, c *clientv3.Client, key string) {
	a.t.Helper()
	for {
		attempt, cancel := context.WithTimeout(ctx, 3*time.Second)
		_, err := c.Put(attempt, key, "v")
		cancel()
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			a.t.Fatal(err)
		}
	}
}

// sees follows the watch, and new ones if it was canceled for lack of a leader, until all keys have arrived in order.
func (a *answers) sees(ctx context.Context, c *clientv3.Client, watch clientv3.WatchChan, writes int) {
	a.t.Helper()
	seen, revision := 0, int64(0)
	for seen < writes {
		answer, open := next(a.t, watch)
		if !open || answer.Err() != nil {
			watch = c.Watch(clientv3.WithRequireLeader(ctx), "n/", clientv3.WithPrefix(), clientv3.WithRev(revision+1))
			continue
		}
		for _, event := range answer.Events {
			if event.Kv.ModRevision < revision {
				a.t.Fatalf("revision %d after %d", event.Kv.ModRevision, revision)
			}
			revision = event.Kv.ModRevision
			if string(event.Kv.Key) == fmt.Sprintf("n/%02d", seen) {
				seen++
			}
		}
	}
	a.log("the watch saw all %d keys in order", seen)
}

// TestEndpoints: a client that knows one member finds the others, and uses them when that member is gone.
func TestEndpoints(t *testing.T) {
	cluster := startCluster(t, 3, nil)
	a, ctx := record(t)
	c := cluster.client(at(cluster.Endpoints[0]))
	a.to("put")(c.Put(ctx, "k", "v"))
	a.done("sync", c.Sync(ctx))
	a.log("%d endpoints", len(c.Endpoints()))
	cluster.Members[0].Stop(syscall.SIGTERM)
	cluster.awaitLeader(cluster.client(at(cluster.Endpoints[1])))
	a.to("get")(c.Get(ctx, "k"))

	// Without a quorum: linearizable reads fail within the timeout, serializable ones succeed.
	cluster.Members[1].Kill()
	lonely := cluster.client(at(cluster.Endpoints[2]))
	a.to("serializable")(lonely.Get(ctx, "k", clientv3.WithSerializable()))
	hurried, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := lonely.Get(hurried, "k")
	a.log("linearizable: answered %t", err == nil)
	a.log("watch that requires a leader:")
	a.end(lonely.Watch(clientv3.WithRequireLeader(ctx), "k"))
	cluster.Members[0].Start()
	cluster.awaitLeader(lonely)
	a.to("get")(lonely.Get(ctx, "k"))
}
