package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	. "holdfast/compat/etcd/harness"
	. "holdfast/compat/etcd/history"
)

// runApplication is the application in Go. The type `process` describes its input and output.
func runApplication(endpoints, firstRevision string) {
	log.SetPrefix("Go: ")
	ctx := context.Background()
	client := Must(clientv3.New(clientv3.Config{Endpoints: strings.Split(endpoints, ",")}))
	go watch(ctx, client, Must(strconv.ParseInt(firstRevision, 10, 64)))
	// By Client: the function that releases its lock.
	var releases sync.Map
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var op Operation
		Check(input.Decode(&op))
		go func() {
			switch op.Kind {
			case kindLock:
				releases.Store(op.Client, acquire(ctx, client, &op))
			case kindUnlock:
				release, _ := releases.Load(op.Client)
				release.(func())()
			default:
				Check(Execute(ctx, client, &op))
			}
			send(report{Answer: &op})
		}()
	}
}

func send(line report) { fmt.Printf("%s\n", Must(json.Marshal(line))) }

func watch(ctx context.Context, client *clientv3.Client, first int64) {
	for response := range client.Watch(ctx, AppPrefix, clientv3.WithPrefix(), clientv3.WithRev(first)) {
		Check(response.Err())
		for _, e := range response.Events {
			send(report{Event: new(ToChange(e))})
		}
	}
	log.Fatal("the watch has ended")
}

func acquire(ctx context.Context, client *clientv3.Client, op *Operation) (release func()) {
	session := Must(concurrency.NewSession(client, concurrency.WithTTL(int(leaseTTL.Seconds()))))
	cancelFailure := context.AfterFunc(session.Ctx(), func() { log.Fatalf("session %x has ended", session.Lease()) })
	lock := concurrency.NewMutex(session, op.Value)
	Check(lock.Lock(ctx))
	op.HasWritten, op.Value, op.Revision = true, lock.Key(), lock.Header().Revision
	return func() {
		Check(lock.Unlock(ctx))
		cancelFailure()
		Check(session.Close())
	}
}
