// Writes under a lock, and shows that the cluster rejects the writes of a holder that has lost it.
//
//	go run ./fenced_lock 127.0.0.1:23790
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: fenced_lock ENDPOINT,...")
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Args[1], ","),
		// Without an agent, only pings make the client leave a frozen member.
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 3 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := run(ctx, client); err != nil {
		log.Fatal(err)
	}
}

// The work must end within this time after its context.
const shutdownTime = 2 * time.Second

var errLockLost = errors.New("lock lost")

func acquire(ctx context.Context, client *clientv3.Client) (*concurrency.Session, *concurrency.Mutex, error) {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(30), concurrency.WithContext(ctx))
	if err != nil {
		return nil, nil, err
	}
	lock := concurrency.NewMutex(session, "locks/report")
	return session, lock, lock.Lock(ctx)
}

// whileHeld returns a context that ends before the lease can expire, and when the lock's key is deleted.
// session.Done() comes too late for that: another client may hold the lock by then.
func whileHeld(ctx context.Context, session *concurrency.Session, lock *concurrency.Mutex) (context.Context, func()) {
	client := session.Client()
	held, stop := context.WithCancel(ctx)
	renew := func(deadline time.Time) time.Time {
		attempt, cancel := context.WithDeadline(held, deadline)
		defer cancel()
		sent := time.Now()
		response, err := client.KeepAliveOnce(attempt, session.Lease())
		if err != nil {
			stop()
			return sent
		}
		return sent.Add(time.Duration(response.TTL)*time.Second - shutdownTime)
	}
	safeUntil := renew(time.Now().Add(5 * time.Second))
	go func() {
		for held.Err() == nil {
			time.Sleep(time.Until(safeUntil) / 3)
			safeUntil = renew(safeUntil)
		}
	}()
	go func() {
		defer stop()
		<-client.Watch(held, lock.Key(), clientv3.WithRev(lock.Header().Revision+1), clientv3.WithFilterPut())
	}()
	return held, stop
}

func fencedPut(ctx context.Context, client *clientv3.Client, lock *concurrency.Mutex, key, value string) error {
	// IsOwner compares the create revision of the lock's key with the fencing token.
	response, err := client.Txn(ctx).If(lock.IsOwner()).Then(clientv3.OpPut(key, value)).Commit()
	if err == nil && !response.Succeeded {
		return errLockLost
	}
	return err
}

func run(ctx context.Context, client *clientv3.Client) error {
	firstSession, first, err := acquire(ctx, client)
	if err != nil {
		return err
	}
	// All work under the lock uses this context, also requests to other systems.
	held, stop := whileHeld(ctx, firstSession, first)
	defer stop()
	if err := fencedPut(held, client, first, "report", "by the first holder"); err != nil {
		return err
	}

	// The same happens when the first holder is paused for longer than the TTL.
	if err := firstSession.Close(); err != nil {
		return err
	}
	<-held.Done()
	secondSession, second, err := acquire(ctx, client)
	if err != nil {
		return err
	}
	defer secondSession.Close()
	if err := fencedPut(ctx, client, second, "report", "by the second holder"); err != nil {
		return err
	}

	if err := fencedPut(ctx, client, first, "report", "too late"); !errors.Is(err, errLockLost) {
		return fmt.Errorf("late write not rejected: %v", err)
	}
	fmt.Println("late write rejected")
	return second.Unlock(ctx)
}
