package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	. "holdfast/compat/etcd/harness"
	. "holdfast/compat/etcd/history"
)

const (
	leasedPrefix = AppPrefix + "leased/"

	operationInterval = 30 * time.Millisecond
	renewalInterval   = 500 * time.Millisecond
	leaseTTL          = 4 * time.Second
	// In seconds. A session must last through all kills.
	sessionTTL = 30
)

// workload runs the clients, and records their history.
type workload struct {
	*loops
	watching sync.WaitGroup
	mutex    sync.Mutex
	history  History
}

func (w *workload) record(change func(*History)) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	change(&w.history)
}

// isTransient is true for the errors that a kill may cause.
func isTransient(err error) bool {
	code := status.Code(err)
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		code = known.Code()
	}
	// etcd reports its own timeout as Unknown.
	return code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Canceled ||
		errors.Is(err, context.DeadlineExceeded) || status.Convert(err).Message() == context.DeadlineExceeded.Error()
}

func (w *workload) useRegisters(c *client, number int, kinds ...string) {
	var known [RegisterCount]Register
	w.repeat(operationInterval, func() {
		op := Operation{Client: number, Kind: kinds[rand.IntN(len(kinds))], Key: rand.IntN(RegisterCount), Call: Now()}
		op.Value, op.Expected = fmt.Sprintf("%d/%d", number, op.Call), known[op.Key].ModRevision
		op.IsAtHoldfast, op.Seen = c.hasMoved.Load(), map[int]Register{}
		_, err := Request(func(ctx context.Context) (any, error) { return nil, Execute(ctx, c, &op) })
		op.Return = Now()
		if err != nil {
			op.Error, op.IsFenced = err.Error(), errors.Is(err, rpctypes.ErrCorrupt)
			if op.IsAtHoldfast && !isTransient(err) {
				log.Fatalf("client %d: %s failed at Holdfast: %v", number, op.Kind, err)
			}
		}
		for key, seen := range op.Seen {
			known[key] = seen
		}
		w.record(func(h *History) { h.Operations = append(h.Operations, op) })
	})
}

// watch receives events until LastKey is written. The client resumes by itself, except after an error of its login
// for the new stream: clientv3 does not recognize that one as transient.
func (w *workload) watch(c *client, number int) {
	next := w.history.First
	open := func() clientv3.WatchChan {
		return c.Watch(context.Background(), AppPrefix, clientv3.WithPrefix(), clientv3.WithRev(next))
	}
	for responses := open(); ; {
		response, isOpen := <-responses
		err := response.Err()
		// A member of etcd that has just restarted may lack a new token.
		hasLostToken := err != nil && strings.HasSuffix(err.Error(), rpctypes.ErrInvalidAuthToken.Error())
		if err != nil && c.Password != "" && (isTransient(err) || hasLostToken && !c.hasMoved.Load()) {
			log.Printf("client %d opens a new watch: %v", number, err)
			responses = open()
		} else if err != nil || !isOpen {
			log.Fatalf("client %d: the watch has ended: %v", number, err)
		}
		for _, e := range response.Events {
			received := Event{Change: ToChange(e), Received: Now()}
			w.record(func(h *History) { h.Watches[number] = append(h.Watches[number], received) })
			if next = e.Kv.ModRevision + 1; received.Key == LastKey {
				return
			}
		}
	}
}

// watchedRevision returns a revision that all watches have received.
func (w *workload) watchedRevision() int64 {
	var revisions []int64
	w.record(func(h *History) {
		for _, events := range h.Watches {
			revisions = append(revisions, h.First-1)
			if len(events) > 0 {
				revisions[len(revisions)-1] = events[len(events)-1].ModRevision
			}
		}
	})
	return slices.Min(revisions)
}

// useLeases puts a key with a new lease, renews it for a lifetime, and then revokes it or lets it expire.
func (w *workload) useLeases(c *client, lifetime func() time.Duration) {
	w.repeat(PollInterval, func() {
		l := Lease{TTL: leaseTTL, Renewed: Now(), Revoked: Never, Missed: Never}
		grant, err := Request(func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
			return c.Grant(ctx, int64(leaseTTL.Seconds()))
		})
		if err != nil {
			return
		}
		l.Key, l.Granted = fmt.Sprintf("%s%x", leasedPrefix, grant.ID), Now()
		_, err = Request(func(ctx context.Context) (any, error) {
			return c.Put(ctx, l.Key, "", clientv3.WithLease(grant.ID))
		})
		end := Now() + lifetime()
		for !errors.Is(err, rpctypes.ErrLeaseNotFound) && Now() < end && w.sleep(renewalInterval) {
			call := Now()
			_, err = Request(func(ctx context.Context) (any, error) { return c.KeepAliveOnce(ctx, grant.ID) })
			if err == nil {
				l.Renewed = call
			}
		}
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			l.Missed = Now()
		} else if rand.IntN(2) == 0 {
			l.Revoked = Now()
			Request(func(ctx context.Context) (any, error) { return c.Revoke(ctx, grant.ID) })
		}
		w.record(func(h *History) { h.Leases = append(h.Leases, l) })
	})
}

// useLock acquires a lock again and again. After an error it takes a new session, because a late deletion would
// release the key of the old one.
func (w *workload) useLock(c *client, name string, duration time.Duration) {
	w.repeat(PollInterval, func() {
		grant := Retry("a session", func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
			return c.Grant(ctx, sessionTTL)
		})
		session := Must(concurrency.NewSession(c.Client, concurrency.WithLease(grant.ID)))
		for w.holdLock(c, concurrency.NewMutex(session, AppPrefix+name), name, duration) == nil {
		}
		if session.Ctx().Err() != nil {
			log.Fatalf("the session %x has ended", grant.ID)
		}
		session.Orphan()
		Retry("the end of a session", func(ctx context.Context) (any, error) {
			if _, err := c.Revoke(ctx, grant.ID); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
				return nil, err
			}
			return nil, nil
		})
	})
}

func (w *workload) holdLock(c *client, mutex *concurrency.Mutex, name string, duration time.Duration) error {
	if err := mutex.Lock(w.ctx); errors.Is(err, concurrency.ErrSessionExpired) {
		log.Fatalf("%s was deleted while it waited", mutex.Key())
	} else if err != nil {
		return err
	}
	held := Hold{Lock: name, From: Now()}
	w.sleep(duration)
	owner := Retry("the owner of a lock", func(ctx context.Context) (*clientv3.TxnResponse, error) {
		// A transaction without operations would be a serializable read.
		return c.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpGet(mutex.Key())).Commit()
	})
	if !owner.Succeeded {
		log.Fatalf("%s was deleted while it held the lock, before revision %d", mutex.Key(), owner.Header.Revision)
	}
	held.To = Now()
	w.record(func(h *History) { h.Holds = append(h.Holds, held) })
	_, err := Request(func(ctx context.Context) (any, error) { return nil, mutex.Unlock(ctx) })
	return err
}
