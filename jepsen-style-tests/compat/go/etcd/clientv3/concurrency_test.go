package clientv3

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
)

func (a *answers) session(c *clientv3.Client, options ...concurrency.SessionOption) *concurrency.Session {
	a.t.Helper()
	session := must(concurrency.NewSession(c, options...))
	a.t.Cleanup(func() { _ = session.Close() })
	return session
}

func TestMutex(t *testing.T) {
	a, c, ctx := begin(t)
	first, second := a.session(c), a.session(c)
	mine, theirs := concurrency.NewMutex(first, "lock"), concurrency.NewMutex(second, "lock")
	a.done("lock", mine.Lock(ctx))
	a.done("try", theirs.TryLock(ctx))
	a.to("write as the owner")(c.Txn(ctx).If(mine.IsOwner()).Then(clientv3.OpPut("guarded", "1")).Commit())

	locked := make(chan error, 1)
	go func() { locked <- theirs.Lock(ctx) }()
	a.done("unlock", mine.Unlock(ctx))
	passed, _ := next(t, locked)
	a.done("passed on", passed)
	a.done("unlock again", mine.Unlock(ctx))
	a.to("write as the owner before")(c.Txn(ctx).If(mine.IsOwner()).Then(clientv3.OpPut("guarded", "2")).Commit())

	go func() { locked <- mine.Lock(ctx) }()
	a.done("close the session of the owner", second.Close())
	passed, _ = next(t, locked)
	a.done("passed on", passed)
	next(t, second.Done())

	// Concurrent clients add one each under the lock, with separate reads and writes.
	a.done("unlock", mine.Unlock(ctx))
	var all sync.WaitGroup
	for range 8 {
		session := a.session(c)
		all.Go(func() {
			lock := concurrency.NewLocker(session, "sum")
			for range 5 {
				lock.Lock()
				a.addOne(ctx, c)
				lock.Unlock()
			}
		})
	}
	all.Wait()
	sum := must(c.Get(ctx, "counter"))
	a.log("sum %s", sum.Kvs[0].Value)
}

func (a *answers) addOne(ctx context.Context, c *clientv3.Client) {
	sum, err := c.Get(ctx, "counter")
	if err != nil {
		a.t.Error(err)
		return
	}
	before := 0
	if len(sum.Kvs) == 1 {
		before, _ = strconv.Atoi(string(sum.Kvs[0].Value))
	}
	if _, err := c.Put(ctx, "counter", strconv.Itoa(before+1)); err != nil {
		a.t.Error(err)
	}
}

func TestElection(t *testing.T) {
	a, c, ctx := begin(t)
	one := concurrency.NewElection(a.session(c), "chair")
	_, err := one.Leader(ctx)
	a.done("leader of none", err)
	seen := one.Observe(ctx)
	a.done("campaign", one.Campaign(ctx, "first"))
	a.leader(seen)
	a.done("proclaim", one.Proclaim(ctx, "first again"))
	a.leader(seen)

	session := a.session(c)
	two := concurrency.NewElection(session, "chair")
	won := make(chan error, 1)
	go func() { won <- two.Campaign(ctx, "second") }()
	a.done("resign", one.Resign(ctx))
	result, _ := next(t, won)
	a.done("second wins", result)
	a.leader(seen)
	a.done("proclaim without leading", one.Proclaim(ctx, "first"))
	resumed := concurrency.ResumeElection(session, "chair", two.Key(), two.Rev())
	a.done("proclaim after resuming", resumed.Proclaim(ctx, "resumed"))
	a.leader(seen)
	gone, cancel := context.WithCancel(ctx)
	cancel()
	a.done("campaign and give up", one.Campaign(gone, "third"))
}

func (a *answers) leader(seen <-chan *clientv3.GetResponse) {
	a.t.Helper()
	answer, _ := next(a.t, seen)
	a.log("  observed %q", answer.Kvs[0].Value)
}

// TestSTM moves money between accounts at each isolation level that prevents lost updates.
func TestSTM(t *testing.T) {
	a, c, ctx := begin(t)
	levels := []concurrency.Isolation{
		concurrency.SerializableSnapshot, concurrency.Serializable, concurrency.RepeatableReads,
	}
	for _, level := range levels {
		for i := range 4 {
			must(c.Put(ctx, account(i), "100"))
		}
		var all sync.WaitGroup
		for worker := range 6 {
			all.Go(func() {
				for i := range 5 {
					if err := move(ctx, c, level, account((worker+i)%4), account((worker+i+1)%4)); err != nil {
						t.Error(err)
					}
				}
			})
		}
		all.Wait()
		sum := 0
		for i := range 4 {
			held, _ := strconv.Atoi(string(must(c.Get(ctx, account(i))).Kvs[0].Value))
			sum += held
		}
		a.log("isolation %d: %d", level, sum)
	}
	_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
		stm.Put("never", "v")
		return fmt.Errorf("aborted")
	})
	a.done("abort", err)
	a.to("aborted")(c.Get(ctx, "never", clientv3.WithKeysOnly(), clientv3.WithCountOnly(), clientv3.WithRev(2)))
}

func account(i int) string { return fmt.Sprintf("account/%d", i) }

func move(ctx context.Context, c *clientv3.Client, level concurrency.Isolation, from, to string) error {
	_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
		left, _ := strconv.Atoi(stm.Get(from))
		right, _ := strconv.Atoi(stm.Get(to))
		stm.Put(from, strconv.Itoa(left-1))
		stm.Put(to, strconv.Itoa(right+1))
		return nil
	}, concurrency.WithIsolation(level), concurrency.WithAbortContext(ctx), concurrency.WithPrefetch(from, to))
	return err
}

func TestRecipes(t *testing.T) {
	a, c, _ := begin(t)
	queue := recipe.NewQueue(c, "queue")
	ranked := recipe.NewPriorityQueue(c, "ranked")
	for i, value := range []string{"a", "b", "c"} {
		a.done("enqueue", queue.Enqueue(value))
		a.done("enqueue by priority", ranked.Enqueue(value, uint16(10-i)))
	}
	for range 3 {
		a.to("dequeue")(queue.Dequeue())
		a.to("dequeue by priority")(ranked.Dequeue())
	}

	barrier := recipe.NewBarrier(c, "barrier")
	a.done("hold", barrier.Hold())
	a.done("hold again", barrier.Hold())
	waited := make(chan error, 2)
	go func() { waited <- barrier.Wait() }()
	a.done("release", barrier.Release())
	result, _ := next(t, waited)
	a.done("waited", result)

	for range 2 {
		double := recipe.NewDoubleBarrier(a.session(c), "double", 2)
		go func() {
			if err := double.Enter(); err != nil {
				waited <- err
				return
			}
			waited <- double.Leave()
		}()
	}
	for range 2 {
		result, _ = next(t, waited)
		a.done("entered and left", result)
	}

	reader, writer := recipe.NewRWMutex(a.session(c), "rw"), recipe.NewRWMutex(a.session(c), "rw")
	a.done("read lock", reader.RLock())
	go func() { waited <- writer.Lock() }()
	a.done("read unlock", reader.RUnlock())
	result, _ = next(t, waited)
	a.done("write lock", result)
	a.done("write unlock", writer.Unlock())
}
