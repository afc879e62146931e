// The client of `make regions`: writes new keys until its standard input ends.
//
//	regions [-sessions] ENDPOINT PREFIX
//
// It prints "written KEY REVISION" for each acknowledged write. With -sessions it also prints "event KEY REVISION" for
// each event of one watch, and holds a lock for which a second session waits. It fails if the watch or a session
// ends, or if the lock changes hands before the end.
package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	. "holdfast/compat/etcd/harness"
)

const (
	writers        = 4
	writeInterval  = 20 * time.Millisecond
	requestTimeout = 2 * time.Second
	endTimeout     = time.Minute
	// In seconds. Far shorter than a run, so a session lasts only if its renewals follow the primary.
	sessionTTL = 30
)

func connect() *clientv3.Client {
	return Must(clientv3.New(clientv3.Config{Endpoints: []string{flag.Arg(0)}, Logger: zap.NewNop()}))
}

// write uses each key once, whatever the outcome.
func write(prefix string, guards []clientv3.Cmp, stop *atomic.Bool) {
	client := connect()
	for number := 0; !stop.Load(); number++ {
		key := fmt.Sprintf("%s%07d", prefix, number)
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		response, err := client.Txn(ctx).If(guards...).Then(clientv3.OpPut(key, "value of "+key)).Commit()
		cancel()
		if err == nil && !response.Succeeded {
			log.Fatalf("the lock is lost at revision %d", response.Header.Revision)
		} else if err == nil {
			fmt.Println("written", key, response.Header.Revision)
		}
		time.Sleep(writeInterval)
	}
}

func writeUntilEnd(prefix string, guards ...clientv3.Cmp) {
	var stop atomic.Bool
	var running sync.WaitGroup
	for number := range writers {
		running.Go(func() { write(fmt.Sprintf("%s%d/", prefix, number), guards, &stop) })
	}
	Must(io.Copy(io.Discard, os.Stdin))
	time.AfterFunc(endTimeout, func() { log.Fatalf("no end after %v", endTimeout) })
	stop.Store(true)
	running.Wait()
}

func newMutex() *concurrency.Mutex {
	session := Must(concurrency.NewSession(connect(), concurrency.WithTTL(sessionTTL)))
	go func() {
		<-session.Done()
		log.Fatal("a session has ended")
	}()
	return concurrency.NewMutex(session, "lock")
}

func printEvents(watch clientv3.WatchChan, lastKey string) {
	for response := range watch {
		Check(response.Err())
		for _, event := range response.Events {
			fmt.Println("event", string(event.Kv.Key), event.Kv.ModRevision)
			if string(event.Kv.Key) == lastKey {
				return
			}
		}
	}
	log.Fatal("the watch has ended")
}

func writeWithSessions(prefix string) {
	ctx, client, holder, waiter := context.Background(), connect(), newMutex(), newMutex()
	Check(holder.Lock(ctx))
	var isReleased atomic.Bool
	var running sync.WaitGroup
	running.Go(func() {
		Check(waiter.Lock(ctx))
		if !isReleased.Load() {
			log.Fatal("the lock has two holders")
		}
	})
	watch := client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(holder.Header().Revision))
	running.Go(func() { printEvents(watch, prefix+"last") })

	writeUntilEnd(prefix, holder.IsOwner())

	Must(client.Put(ctx, prefix+"last", ""))
	isReleased.Store(true)
	Check(holder.Unlock(ctx))
	running.Wait()
}

func main() {
	hasSessions := flag.Bool("sessions", false, "also watch the keys, and hold a lock")
	flag.Parse()
	if *hasSessions {
		writeWithSessions(flag.Arg(1))
	} else {
		writeUntilEnd(flag.Arg(1))
	}
}
