package clientv3

import (
	"context"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const answerLimit = 20 * time.Second

// next returns the next answer of a channel, or reports that it was closed.
func next[T any](t *testing.T, channel <-chan T) (answer T, open bool) {
	t.Helper()
	select {
	case answer, open = <-channel:
	case <-time.After(answerLimit):
		t.Fatal("no answer in time")
	}
	return answer, open
}

// events records the next count events, however they are spread over answers.
func (a *answers) events(watch clientv3.WatchChan, count int) {
	a.t.Helper()
	for seen := 0; seen < count; {
		answer, open := next(a.t, watch)
		if !open || answer.Err() != nil {
			a.t.Fatalf("the watch ended after %d of %d events: %v", seen, count, answer.Err())
		}
		for _, event := range answer.Events {
			a.log("  %s", a.event(event))
		}
		seen += len(answer.Events)
	}
}

func (a *answers) end(watch clientv3.WatchChan) {
	a.t.Helper()
	for {
		answer, open := next(a.t, watch)
		if !open {
			a.log("  closed")
			return
		}
		if err := answer.Err(); err != nil {
			a.log("  ended: %s, compacted %s", words(err), a.relative(answer.CompactRevision))
		}
	}
}

func TestWatch(t *testing.T) {
	a, c, ctx := begin(t)
	now := c.Watch(ctx, "k", clientv3.WithPrefix(), clientv3.WithCreatedNotify(), clientv3.WithPrevKV())
	created, _ := next(t, now)
	a.log("created: %t, %s", created.Created, a.revision(created.Header))

	a.to("put")(c.Put(ctx, "k1", "1"))
	a.to("put")(c.Put(ctx, "k1", "2"))
	a.to("txn")(c.Txn(ctx).Then(clientv3.OpPut("k2", "3"), clientv3.OpPut("k3", "4"), clientv3.OpPut("x", "5")).Commit())
	a.to("delete")(c.Delete(ctx, "k", clientv3.WithPrefix()))
	a.log("watched with previous values:")
	a.events(now, 7)
	a.log("watched from the past:")
	a.events(c.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(2)), 8)
	a.log("only deletions:")
	a.events(c.Watch(ctx, "k1", clientv3.WithRev(2), clientv3.WithFilterPut()), 1)
	a.log("from a key on, without deletions:")
	a.events(c.Watch(ctx, "k2", clientv3.WithFromKey(), clientv3.WithRev(2), clientv3.WithFilterDelete()), 3)

	later := c.Watch(ctx, "later", clientv3.WithRev(8))
	a.to("put before the watch begins")(c.Put(ctx, "later", "6"))
	a.to("put")(c.Put(ctx, "later", "7"))
	a.to("put")(c.Put(ctx, "later", "8"))
	a.log("watched from the future:")
	a.events(later, 1)

	a.to("compact")(c.Compact(ctx, 5))
	awaitApplied(ctx, c)
	a.log("watched from compacted history:")
	a.end(c.Watch(ctx, "k", clientv3.WithRev(3)))
	canceled, cancel := context.WithCancel(ctx)
	watch := c.Watch(canceled, "k")
	cancel()
	a.log("canceled by the client:")
	a.end(watch)
}

// TestWatchProgress: once a progress answer names a revision, every event up to it has arrived.
func TestWatchProgress(t *testing.T) {
	a, c, ctx := begin(t)
	onRequest := c.Watch(ctx, "k", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	next(t, onRequest)
	for range 5 {
		must(c.Put(ctx, "elsewhere", "v"))
	}
	awaitApplied(ctx, c)
	a.done("request progress", c.RequestProgress(ctx))
	a.progress(onRequest)
	must(c.Put(ctx, "k", "v"))
	awaitApplied(ctx, c)
	a.done("request progress", c.RequestProgress(ctx))
	a.events(onRequest, 1)
	a.progress(onRequest)

	timed := c.Watch(ctx, "quiet", clientv3.WithProgressNotify())
	a.log("without a request:")
	a.progress(timed)
	a.log("as a new watch of the past:")
	must(c.Put(ctx, "elsewhere", "v"))
	awaitApplied(ctx, c)
	a.progress(c.Watch(ctx, "quiet", clientv3.WithProgressNotify(), clientv3.WithRev(2)))
}

func (a *answers) progress(watch clientv3.WatchChan) {
	a.t.Helper()
	answer, open := next(a.t, watch)
	a.log("  progress %t, %s", open && answer.IsProgressNotify(), a.revision(answer.Header))
}

// TestWatchFragments: one revision that is larger than a message arrives whole.
func TestWatchFragments(t *testing.T) {
	a, c, ctx := begin(t)
	value := strings.Repeat("v", 100_000)
	var puts []clientv3.Op
	for i := range 14 {
		puts = append(puts, clientv3.OpPut("k/"+string(rune('A'+i)), value))
	}
	must(c.Txn(ctx).Then(puts...).Commit())
	must(c.Txn(ctx).Then(puts...).Commit())
	for _, options := range [][]clientv3.OpOption{{}, {clientv3.WithFragment()}} {
		options = append(options, clientv3.WithPrefix(), clientv3.WithRev(2), clientv3.WithPrevKV())
		a.events(c.Watch(ctx, "k/", options...), 2*len(puts))
	}
}

// TestWatchers: many watches share a connection, and each gets its own events.
func TestWatchers(t *testing.T) {
	a, c, ctx := begin(t)
	const count = 200
	var watches []clientv3.WatchChan
	for i := range count {
		watches = append(watches, c.Watch(ctx, key(i), clientv3.WithRev(2)))
	}
	for i := range count {
		must(c.Put(ctx, key(i), "v"))
	}
	right := 0
	for i, watch := range watches {
		if answer, _ := next(t, watch); len(answer.Events) == 1 && string(answer.Events[0].Kv.Key) == key(i) {
			right++
		}
	}
	a.log("%d of %d", right, count)
}

func key(i int) string { return "k" + string(rune('a'+i/26)) + string(rune('a'+i%26)) }
