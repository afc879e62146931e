package clientv3

import (
	"context"
	"fmt"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/leasing"
	"go.etcd.io/etcd/client/v3/mirror"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/ordering"
)

func TestNamespace(t *testing.T) {
	a, c, ctx := begin(t)
	kv, watcher := namespace.NewKV(c, "app/"), namespace.NewWatcher(c, "app/")
	a.to("put")(kv.Put(ctx, "k", "v"))
	a.to("put outside")(c.Put(ctx, "k", "w"))
	a.to("get")(kv.Get(ctx, "", clientv3.WithFromKey()))
	a.to("txn")(kv.Txn(ctx).If(clientv3.Compare(clientv3.Value("k"), "=", "v")).
		Then(clientv3.OpDelete("", clientv3.WithPrefix(), clientv3.WithPrevKV())).Commit())
	a.to("get outside")(c.Get(ctx, "", clientv3.WithFromKey()))
	a.events(watcher.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(2)), 2)
	lease := must(c.Grant(ctx, 60))
	a.to("put with a lease")(kv.Put(ctx, "leased", "v", clientv3.WithLease(lease.ID)))
	left := must(namespace.NewLease(c, "app/").TimeToLive(ctx, lease.ID, clientv3.WithAttachedKeys()))
	a.log("keys of the lease %q", left.Keys)
}

// TestMirror copies 2,500 keys, which are three pages, and then the changes.
func TestMirror(t *testing.T) {
	a, c, ctx := begin(t)
	for i := 0; i < 2500; i += 100 {
		var puts []clientv3.Op
		for j := range 100 {
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("k/%04d", i+j), "v"))
		}
		must(c.Txn(ctx).Then(puts...).Commit())
	}
	syncer := mirror.NewSyncer(c, "k/", 0)
	pages, failed := syncer.SyncBase(ctx)
	for page := range pages {
		a.log("%d keys from %s, %s", len(page.Kvs), page.Kvs[0].Key, a.revision(page.Header))
	}
	a.done("base", <-failed)
	must(c.Put(ctx, "k/0000", "changed"))
	must(c.Delete(ctx, "k/0001"))
	a.events(syncer.SyncUpdates(ctx), 2)
}

// TestOrdering: serializable reads through changing members never go back.
func TestOrdering(t *testing.T) {
	cluster := startCluster(t, 3, nil)
	a, ctx := record(t)
	c := cluster.client()
	kv := ordering.NewKV(c.KV, ordering.NewOrderViolationSwitchEndpointClosure(c))
	for i := range 50 {
		must(c.Put(ctx, "k", fmt.Sprint(i)))
		must(kv.Get(ctx, "k"))
		read := must(kv.Get(ctx, "k", clientv3.WithSerializable()))
		if string(read.Kvs[0].Value) != fmt.Sprint(i) {
			t.Fatalf("%s after %d", read.Kvs[0].Value, i)
		}
	}
	a.to("last")(kv.Get(ctx, "k", clientv3.WithSerializable()))
}

// TestLeasing: a cache of keys that their holder gives up when another client writes.
func TestLeasing(t *testing.T) {
	a, c, ctx := begin(t)
	one, closeOne, err := leasing.NewKV(c, "leases/")
	if err != nil {
		t.Fatal(err)
	}
	defer closeOne()
	two, closeTwo, err := leasing.NewKV(c, "leases/")
	if err != nil {
		t.Fatal(err)
	}
	defer closeTwo()
	value := func(kv clientv3.KV, key string) string {
		read := must(kv.Get(ctx, key))
		if len(read.Kvs) == 0 {
			return "nothing"
		}
		return string(read.Kvs[0].Value)
	}
	must(c.Put(ctx, "k", "1"))
	a.log("read %s, from the cache %s", value(one, "k"), value(one, "k"))
	must(two.Put(ctx, "k", "2"))
	a.log("after another wrote: %s", value(one, "k"))
	for i := range 10 {
		must(one.Put(ctx, "k", fmt.Sprint("one ", i)))
		must(two.Txn(ctx).If(clientv3.Compare(clientv3.Value("k"), "=", fmt.Sprint("one ", i))).
			Then(clientv3.OpPut("k", fmt.Sprint("two ", i))).Commit())
	}
	a.log("after writing by turns: %s, %s", value(one, "k"), value(two, "k"))
	must(two.Delete(ctx, "k"))
	a.log("after another deleted it: %s", value(one, "k"))
}

// TestNaming registers endpoints of a service, which gRPC's resolver follows.
func TestNaming(t *testing.T) {
	a, c, ctx := begin(t)
	manager := must(endpoints.NewManager(c, "service"))
	changes := must(manager.NewWatchChannel(ctx))
	a.done("add", manager.AddEndpoint(ctx, "service/a", endpoints.Endpoint{Addr: "10.0.0.1:1"}))
	a.done("add", manager.AddEndpoint(ctx, "service/b", endpoints.Endpoint{Addr: "10.0.0.2:1"}))
	a.done("delete", manager.DeleteEndpoint(ctx, "service/a"))
	a.done("add elsewhere", manager.AddEndpoint(ctx, "other/a", endpoints.Endpoint{Addr: "10.0.0.3:1"}))
	for seen := 0; seen < 3; {
		updates, _ := next(t, changes)
		for _, update := range updates {
			a.log("operation %d on %s: %s", update.Op, update.Key, update.Endpoint.Addr)
		}
		seen += len(updates)
	}
	a.endpoints(ctx, manager)
}

func (a *answers) endpoints(ctx context.Context, manager endpoints.Manager) {
	a.t.Helper()
	var all []string
	for key, endpoint := range must(manager.List(ctx)) {
		all = append(all, key+" "+endpoint.Addr)
	}
	a.log("registered: %s", strings.Join(all, ", "))
}
