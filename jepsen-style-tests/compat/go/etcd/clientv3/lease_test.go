package clientv3

import (
	"bytes"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestLease(t *testing.T) {
	a, c, ctx := begin(t)
	lease := must(c.Grant(ctx, 60))
	a.log("granted for %d s", lease.TTL)
	short := must(c.Grant(ctx, 2))
	a.log("granted for %d s", short.TTL)
	a.to("put")(c.Put(ctx, "k1", "v", clientv3.WithLease(lease.ID)))
	a.to("put")(c.Put(ctx, "k2", "v", clientv3.WithLease(lease.ID)))
	a.to("put")(c.Put(ctx, "short", "v", clientv3.WithLease(short.ID)))
	a.to("keep the lease")(c.Put(ctx, "k2", "w", clientv3.WithIgnoreLease()))
	a.to("get")(c.Get(ctx, "k2"))
	all := must(c.Leases(ctx))
	a.log("%d leases", len(all.Leases))

	expiry := c.Watch(ctx, "short", clientv3.WithFilterPut())
	a.log("expires:")
	a.events(expiry, 1)
	a.left("expired", c, short.ID)
	_, err := c.KeepAliveOnce(ctx, short.ID)
	a.done("keep an expired one", err)
	_, err = c.Revoke(ctx, short.ID)
	a.done("revoke an expired one", err)

	once := must(c.KeepAliveOnce(ctx, lease.ID))
	a.log("kept for %d s", once.TTL)
	a.left("of the first", c, lease.ID)
	_, err = c.Revoke(ctx, lease.ID)
	a.done("revoke", err)
	a.to("get")(c.Get(ctx, "k", clientv3.WithPrefix()))
	_, err = c.Grant(ctx, 10_000_000_000)
	a.done("too long", err)
}

func (a *answers) left(what string, c *clientv3.Client, id clientv3.LeaseID) {
	left := must(c.TimeToLive(a.t.Context(), id, clientv3.WithAttachedKeys()))
	inRange := left.TTL == -1 || (left.TTL > left.GrantedTTL-answerSeconds && left.TTL <= left.GrantedTTL)
	slices.SortFunc(left.Keys, bytes.Compare)
	a.log("time left, %s: granted %d s, in range %t, over %t, keys %q", what, left.GrantedTTL, inRange, left.TTL == -1,
		left.Keys)
}

const answerSeconds = int64(answerLimit / time.Second)

// TestLeaseKeepAlive: a kept lease outlives its TTL, and its channel closes when it is revoked.
func TestLeaseKeepAlive(t *testing.T) {
	a, c, ctx := begin(t)
	lease := must(c.Grant(ctx, 3))
	must(c.Put(ctx, "k", "v", clientv3.WithLease(lease.ID)))
	kept := must(c.KeepAlive(ctx, lease.ID))
	for begun := time.Now(); time.Since(begun) < 7*time.Second; {
		if answer, open := next(t, kept); !open || answer.TTL != 3 {
			t.Fatalf("not kept: %v", answer)
		}
	}
	a.to("kept")(c.Get(ctx, "k"))
	if _, err := c.Revoke(ctx, lease.ID); err != nil {
		t.Fatal(err)
	}
	for open := true; open; {
		_, open = next(t, kept)
	}
	a.to("revoked")(c.Get(ctx, "k"))
}
