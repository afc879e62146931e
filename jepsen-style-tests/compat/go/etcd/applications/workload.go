package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	. "holdfast/compat/etcd/harness"
	. "holdfast/compat/etcd/history"
)

const (
	lockPrefix = AppPrefix + "lock/"
	// Exists throughout. aetcd shows the revision of a transaction only with a key that it has read.
	firstKey = AppPrefix + "first"

	operationInterval = 200 * time.Millisecond
	lockInterval      = time.Second
)

type delays struct {
	call time.Duration
	// From the start of a write until a watch has its event.
	event time.Duration
}

func (d delays) String() string {
	return fmt.Sprintf("slowest call %d ms, slowest event %d ms", d.call.Milliseconds(), d.event.Milliseconds())
}

func (d *delays) include(other delays) {
	d.call, d.event = max(d.call, other.call), max(d.event, other.event)
}

type application struct {
	*process
	worst delays
}

// workload gives the applications their operations, and records the history.
type workload struct {
	applications []*application
	clients      atomic.Int64
	isStopped    atomic.Bool
	running      sync.WaitGroup

	mutex   sync.Mutex
	history History
	// When each write was sent, by its value.
	sent   map[string]time.Duration
	recent delays
}

// startWorkload returns when each application holds a lock that it never releases, and all of them work.
func startWorkload(c *Cluster) *workload {
	programs := []struct {
		language string
		command  []string
	}{
		{"Go", []string{Must(os.Executable()), "-application"}},
		{"Python", []string{*python, filepath.Join(*scripts, "application.py")}},
		{"Node.js", []string{"node", filepath.Join(*scripts, "application.ts")}},
	}
	w := &workload{sent: map[string]time.Duration{}}
	w.history.First = put(c, firstKey) + 1
	w.history.Watches = make([][]Event, len(programs))
	for number, program := range programs {
		endpoints := strings.Join(c.Endpoints, ",")
		if c.UsesAgent() {
			// Each prefers another member.
			endpoints = c.StartAgent("--zone", fmt.Sprint("z", number)).Endpoint
		}
		app := &application{}
		command := append(program.command, endpoints, fmt.Sprint(w.history.First))
		app.process = startProcess(program.language, command, func(e Change) { w.recordEvent(app, number, e) })
		w.applications = append(w.applications, app)
		// The timeout includes the start of the process.
		lock := app.call(Operation{Client: w.newClient(), Kind: kindLock, Value: lockName(app, "long")}, StepTimeout)
		w.recordLock(lockName(app, "long"), lock, Never)
	}
	for _, app := range w.applications {
		for range 2 {
			w.useRegisters(app)
			w.useLock(app)
		}
	}
	time.Sleep(shortFaultMax)
	w.requireProgress()
	return w
}

func put(c *Cluster, key string) int64 {
	ctx, cancel := context.WithTimeout(context.Background(), StepTimeout)
	defer cancel()
	return Must(c.Root.Put(ctx, key, "")).Header.Revision
}

// Each application has its own locks, because the three libraries use different keys for one.
func lockName(app *application, name string) string { return lockPrefix + app.language + "/" + name }

func (w *workload) newClient() int { return int(w.clients.Add(1)) }

func (w *workload) repeat(interval time.Duration, step func()) {
	w.running.Go(func() {
		for ; !w.isStopped.Load(); time.Sleep(rand.N(2 * interval)) {
			step()
		}
	})
}

func (w *workload) locked(change func()) {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	change()
}

// recordDelays needs the mutex.
func (w *workload) recordDelays(app *application, d delays) {
	app.worst.include(d)
	w.recent.include(d)
}

// takeDelays returns the longest since its last call.
func (w *workload) takeDelays() (recent delays) {
	w.locked(func() { recent, w.recent = w.recent, delays{} })
	return recent
}

func (w *workload) recordEvent(app *application, watch int, e Change) {
	if strings.HasPrefix(e.Key, lockPrefix) {
		// aetcd's locks have random bytes, which each language turns into another text.
		e.Value = ""
	}
	w.locked(func() {
		w.history.Watches[watch] = append(w.history.Watches[watch], Event{Change: e, Received: Now()})
		if sent, ok := w.sent[e.Value]; ok {
			w.recordDelays(app, delays{event: Now() - sent})
		}
	})
}

// recordLock adds a lock whose key must last until its release.
func (w *workload) recordLock(name string, lock Operation, released time.Duration) {
	w.locked(func() {
		w.history.Holds = append(w.history.Holds, Hold{Lock: name, From: lock.Return, To: released})
		w.history.Leases = append(w.history.Leases, Lease{Key: lock.Value, Revision: lock.Revision,
			Granted: lock.Return, Renewed: Never, Revoked: released, Missed: Never})
	})
}

// execute runs an operation on the registers.
func (w *workload) execute(app *application, op Operation) Operation {
	op.Value = fmt.Sprintf("%d/%d", op.Client, Now())
	w.locked(func() { w.sent[op.Value] = Now() })
	op = app.call(op, callTimeout)
	w.locked(func() {
		w.history.Operations = append(w.history.Operations, op)
		w.recordDelays(app, delays{call: op.Return - op.Call})
	})
	return op
}

func (w *workload) useRegisters(app *application) {
	kinds := []string{KindGet, KindGet, KindPut, KindSwap, KindSwap, KindPutAndDelete}
	client := w.newClient()
	var known [RegisterCount]Register
	w.repeat(operationInterval, func() {
		op := Operation{Client: client, Kind: kinds[rand.IntN(len(kinds))], Key: rand.IntN(RegisterCount)}
		op.Expected = known[op.Key].ModRevision
		for key, seen := range w.execute(app, op).Seen {
			known[key] = seen
		}
	})
}

// useLock acquires and releases a lock, with a new lease each time. These steps are several calls each, and may wait
// for the other holder, so they do not count as the slowest call.
func (w *workload) useLock(app *application) {
	client, name := w.newClient(), lockName(app, "short")
	w.repeat(lockInterval, func() {
		lock := app.call(Operation{Client: client, Kind: kindLock, Value: name}, callTimeout)
		if lock.HasWritten {
			time.Sleep(rand.N(lockInterval))
			w.recordLock(name, lock, Now())
			app.call(Operation{Client: client, Kind: kindUnlock}, callTimeout)
		}
	})
}

// requireProgress makes each application write, and each watch see that.
func (w *workload) requireProgress() {
	var revision int64
	for _, app := range w.applications {
		revision = w.execute(app, Operation{Client: w.newClient(), Kind: KindPut}).Revision
	}
	w.awaitWatches(revision)
}

func (w *workload) awaitWatches(revision int64) {
	isBehind := func(events []Event) bool { return len(events) == 0 || events[len(events)-1].ModRevision < revision }
	for deadline := Now() + callTimeout; ; time.Sleep(PollInterval) {
		var late int
		w.locked(func() { late = slices.IndexFunc(w.history.Watches, isBehind) })
		if late < 0 {
			return
		} else if Now() > deadline {
			log.Fatalf("%s: no event of revision %d after %v", w.applications[late].language, revision, callTimeout)
		}
	}
}

// finish stops the operations, and returns a history whose watches all end with LastKey.
func (w *workload) finish(c *Cluster) (h History) {
	w.isStopped.Store(true)
	w.running.Wait()
	w.awaitWatches(put(c, LastKey))
	w.locked(func() {
		h = w.history
		// Later events must not change the result.
		h.Watches = slices.Clone(h.Watches)
	})
	return h
}
