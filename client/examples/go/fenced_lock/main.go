// Writes under a lock, and shows that the cluster rejects the writes of a holder that has lost it.
//
//	go run ./fenced_lock 127.0.0.1:2379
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
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ",")})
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

var errLockLost = errors.New("lock lost")

func acquire(ctx context.Context, client *clientv3.Client) (*concurrency.Session, *concurrency.Mutex, error) {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10), concurrency.WithContext(ctx))
	if err != nil {
		return nil, nil, err
	}
	lock := concurrency.NewMutex(session, "locks/report")
	return session, lock, lock.Lock(ctx)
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
	if err := fencedPut(ctx, client, first, "report", "by the first holder"); err != nil {
		return err
	}

	// The same happens when the first holder is paused for longer than the TTL.
	if err := firstSession.Close(); err != nil {
		return err
	}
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
