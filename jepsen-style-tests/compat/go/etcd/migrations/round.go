package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "holdfast/compat/etcd/harness"
	. "holdfast/compat/etcd/history"
)

const (
	// They move while Holdfast follows. One more client stays at etcd until after the cut-over.
	movingClients = 4
	roundTimeout  = 10 * time.Minute
	// Attempts to cut over during which members are killed. Later ones are left alone.
	disturbedCutovers = 3
)

type round struct {
	*migration
	work            *workload
	clients         []*client
	kills, cutovers int
}

func runRound() {
	time.AfterFunc(roundTimeout, func() { log.Fatalf("timeout: no end after %v", roundTimeout) })
	// Each new stream of a client logs in, which would take most of the CPU at the default cost.
	r := &round{migration: newMigration(StepTimeout, "--bcrypt-cost", "4")}
	r.fill(2, nil)
	r.startClients()
	r.copy()
	r.follow()
	r.cutOver()
	r.checkSource()
	r.endClients()
	Must(r.migrate("finish"))
	r.awaitPhase("finished")

	h := &r.work.history
	encoded := Must(json.Marshal(h))
	Check(os.WriteFile(filepath.Join(*folder, "history.json"), encoded, 0o600))
	Check(h.Check())
	requireTamperingFails(encoded)
	answered := slices.DeleteFunc(h.Operations, func(op Operation) bool { return op.Error != "" })
	fmt.Printf("ok in %.0f s: %d kills, %d cut-overs, %d operations, %d events, %d locks, %d leases\n",
		Now().Seconds(), r.kills, r.cutovers, len(answered), len(h.Watches[0]), len(h.Holds), len(h.Leases))
}

func get(c *clientv3.Client, prefix string, options ...clientv3.OpOption) *clientv3.GetResponse {
	return Retry("a read of "+prefix, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return c.Get(ctx, prefix, append(options, clientv3.WithPrefix())...)
	})
}

func (r *round) startClients() {
	w := &workload{loops: newLoops()}
	w.history.First = get(r.etcd.Root, AppPrefix).Header.Revision + 1
	w.history.Watches = make([][]Event, movingClients+1)
	for number := range movingClients {
		c := r.connectApp(r.etcd, number)
		w.useRegisters(c, number, KindGet, KindGet, KindPut, KindSwap, KindSwap, KindPutAndDelete)
		w.useLeases(c, func() time.Duration { return rand.N(2 * leaseTTL) })
		w.useLock(c, "short", operationInterval)
		w.useLock(c, "long", Never)
		r.clients = append(r.clients, c)
	}
	// It does not read, because a fenced etcd answers with old data.
	late := r.connectApp(r.etcd, rand.IntN(2))
	w.useRegisters(late, movingClients, KindPut, KindPutAndDelete)
	w.useLeases(late, func() time.Duration { return Never })
	r.work, r.clients = w, append(r.clients, late)
	for number, c := range r.clients {
		w.watching.Go(func() { w.watch(c, number) })
	}
	// Spares the clients' watches, but not Holdfast's: it may have to copy again.
	w.repeat(3*time.Second, func() {
		Request(func(ctx context.Context) (any, error) { return r.etcd.Root.Compact(ctx, w.watchedRevision()) })
	})
}

// restart kills members, and starts them again a moment later.
func (r *round) restart(victims []*Member) {
	for _, m := range victims {
		log.Println("killing", m.Name)
		m.Kill()
		r.kills++
	}
	time.Sleep(rand.N(1500 * time.Millisecond))
	for _, m := range victims {
		m.Start()
	}
}

// sides returns both clusters in a random order.
func (r *round) sides() []*Cluster {
	return [][]*Cluster{{r.etcd, r.holdfast}, {r.holdfast, r.etcd}}[rand.IntN(2)]
}

func (r *round) copy() {
	// At this rate the copy takes about three seconds, and the kills hit the download or the import.
	r.start(rand.IntN(2) == 0, "--rate", "1MiB")
	for _, side := range r.sides() {
		victims := side.Victims()
		time.Sleep(rand.N(3 * time.Second))
		r.restart(victims)
	}
	r.awaitPhase("following")
}

func (r *round) follow() {
	sides := r.sides()
	for number, c := range r.clients[:movingClients] {
		log.Println("moving client", number)
		c.moveTo(r.holdfast)
		victims := sides[number%2].Victims()
		time.Sleep(rand.N(time.Second))
		r.restart(victims)
	}
	r.addUser("newcomer", "app")
	Retry("the rejection of a write without permission", func(ctx context.Context) (any, error) {
		_, err := r.clients[0].Put(ctx, "forbidden", "")
		return nil, requireError(err, rpctypes.ErrPermissionDenied)
	})
}

// requireError returns nil for the expected error, and ends the program if there is none.
func requireError(err, expected error) error {
	if err == nil {
		log.Fatalf("a write was accepted, instead of: %v", expected)
	} else if errors.Is(err, expected) {
		return nil
	}
	return err
}

func (r *round) cutOver() {
	for deadline := Now() + 2*StepTimeout; r.awaitPhase("following", "moved") != "moved"; r.cutovers++ {
		if Now() > deadline {
			log.Fatalf("timeout: %d cut-overs were undone", r.cutovers)
		}
		var victims []*Member
		if r.cutovers < disturbedCutovers {
			for _, side := range r.sides()[:1+rand.IntN(2)] {
				victims = append(victims, side.Victims()...)
			}
		}
		command, end := context.WithCancel(context.Background())
		go func() {
			defer end()
			r.migrate("cutover", "--yes", "--etcd-is-isolated")
		}()
		r.awaitFence(command)
		// From 1 ms to 256 ms, because the duration of a cut-over depends on the machine.
		time.Sleep(time.Millisecond << rand.IntN(9))
		r.restart(victims)
		<-command.Done()
	}
}

// awaitFence returns when etcd has an alarm, or the command has ended.
func (r *round) awaitFence(command context.Context) {
	for ; command.Err() == nil; time.Sleep(5 * time.Millisecond) {
		if list, err := r.etcd.Root.AlarmList(command); err == nil && len(list.Alarms) > 0 {
			log.Println("etcd is fenced")
			return
		}
	}
}

// checkSource requires that etcd rejects writes, also after kills, and that Holdfast has its last state.
func (r *round) checkSource() {
	r.restart(slices.Concat(r.etcd.Victims(), r.holdfast.Victims()))
	for _, endpoint := range r.etcd.Endpoints {
		c := connect([]string{endpoint}, r.app, "")
		Retry("the rejection of a write at etcd", func(ctx context.Context) (any, error) {
			_, err := c.Put(ctx, AppPrefix+"fenced", "")
			return nil, requireError(err, rpctypes.ErrCorrupt)
		})
		c.Close()
	}
	source := get(r.etcd.Root, "")
	r.work.record(func(h *History) { h.Cutover = source.Header.Revision })
	moved := get(r.holdfast.Root, "", clientv3.WithRev(source.Header.Revision))
	isEqual := func(a, b *mvccpb.KeyValue) bool { return a.String() == b.String() }
	if !slices.EqualFunc(source.Kvs, moved.Kvs, isEqual) {
		log.Fatalf("the clusters differ at revision %d", source.Header.Revision)
	}
}

func (r *round) endClients() {
	// A lease that the late client renews at etcd must outlast its TTL at Holdfast.
	r.holdfast.Leader()
	time.Sleep(leaseTTL + time.Second)
	log.Println("moving the late client")
	r.clients[movingClients].moveTo(r.holdfast)
	for number := range r.clients {
		r.awaitProgress(number)
	}
	r.work.stop()

	newcomer := connect(r.holdfast.Endpoints, r.anonymous, "newcomer")
	Retry("the expiry of leases without renewals", func(context.Context) (any, error) {
		if kvs := get(newcomer.Client, leasedPrefix).Kvs; len(kvs) > 0 {
			return nil, fmt.Errorf("%s is left", kvs[0].Key)
		}
		return nil, nil
	})
	Retry("the last write", func(ctx context.Context) (any, error) { return newcomer.Put(ctx, LastKey, "") })
	log.Println("waiting for the watches")
	r.work.watching.Wait()
	if revision := get(r.etcd.Root, AppPrefix).Header.Revision; revision != r.work.history.Cutover {
		log.Fatalf("etcd has written after the cut-over: revision %d, was %d", revision, r.work.history.Cutover)
	}
}

// awaitProgress waits until a client has written several times after the cut-over.
func (r *round) awaitProgress(client int) {
	Retry(fmt.Sprint("writes of client ", client), func(context.Context) (_ any, err error) {
		writes := 0
		r.work.record(func(h *History) {
			for _, op := range h.Operations {
				if op.Client == client && op.HasWritten && op.Revision > h.Cutover {
					writes++
				}
			}
		})
		if writes < 10 {
			return nil, fmt.Errorf("only %d", writes)
		}
		return nil, nil
	})
}
