// The program of `make applications`: applications in Go, Python and Node.js work while members fail.
//
//	applications -bin FOLDER -folder FOLDER -rounds N -python PROGRAM -scripts FOLDER
//
// Each application is a process with its language's usual etcd client, default settings, and no retries of its own.
// With AGENT=1 each has its own agent. The first failed call ends the run; at the end the whole history is checked.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	. "holdfast/compat/etcd/harness"
)

const (
	// Of all leases. The applications in Python and Node.js have the same.
	leaseTTL = 10 * time.Second
	// A lease that is not renewed during a long fault expires.
	longFault     = leaseTTL + 2*time.Second
	shortFaultMax = 3 * time.Second
)

var (
	binFolder = flag.String("bin", "target/debug", "folder with holdfast")
	folder    = flag.String("folder", ".", "empty folder for data and logs")
	rounds    = flag.Int("rounds", 50, "number of faults")
	python    = flag.String("python", "python3", "a Python that has aetcd")
	scripts   = flag.String("scripts", ".", "folder with application.py, application.ts, and its node_modules")
	isGoChild = flag.Bool("application", false, "be the application in Go")
)

type fault struct {
	name        string
	begin, heal func(*Cluster, *Member)
}

func sendSignal(signal syscall.Signal) func(*Cluster, *Member) {
	return func(_ *Cluster, m *Member) { Check(m.Process().Signal(signal)) }
}

var faults = []fault{
	{"frozen", sendSignal(syscall.SIGSTOP), sendSignal(syscall.SIGCONT)},
	{"killed", func(_ *Cluster, m *Member) { m.Kill() }, func(_ *Cluster, m *Member) { m.Start() }},
	{"cut off", (*Cluster).Isolate, func(c *Cluster, _ *Member) { c.Reconnect() }},
}

func main() {
	flag.Parse()
	if *isGoChild {
		runApplication(flag.Arg(0), flag.Arg(1))
		return
	}
	log.SetFlags(log.Ltime | log.Lmicroseconds | log.LUTC)
	c := NewCluster(*folder, "n", "http", 3)
	c.AddPeerProxies()
	c.StartHoldfast(*binFolder)
	c.Root = Must(clientv3.New(clientv3.Config{Endpoints: c.Endpoints, Logger: zap.NewNop()}))
	Check(AwaitReady(nil, c.Members...))

	w := startWorkload(c)
	log.Println("without a fault:", w.takeDelays())
	for round := range *rounds {
		runRound(c, w, round)
	}
	h := w.finish(c)
	Check(os.WriteFile(filepath.Join(*folder, "history.json"), Must(json.Marshal(h)), 0o600))
	Check(h.Check())
	requireExpiry(c, w)
	for _, app := range w.applications {
		fmt.Printf("%s: %v\n", app.language, app.worst)
	}
	fmt.Printf("PASSED: %d faults; %d operations, linearizable and none failed; %d locks, none lost; "+
		"%d events, once in each watch\n", *rounds, len(h.Operations), len(h.Leases), len(h.Watches[0]))
}

// runRound injects one fault. Twelve rounds have each kind, at the leader and at a follower, long and short.
func runRound(c *Cluster, w *workload, round int) {
	f, role, victim := faults[round/2%len(faults)], "leader", c.Leader()
	if round%2 == 1 {
		followers := slices.DeleteFunc(slices.Clone(c.Members), func(m *Member) bool { return m == victim })
		role, victim = "follower", followers[rand.IntN(len(followers))]
	}
	duration := longFault
	if round/(2*len(faults))%2 == 1 {
		duration = rand.N(shortFaultMax)
	}
	log.Printf("round %d: %s %s %s for %.1f s", round+1, role, victim.Name, f.name, duration.Seconds())
	f.begin(c, victim)
	time.Sleep(duration)
	// Before the fault ends, so that a call or a watch that waits for the victim fails the run.
	w.requireProgress()
	f.heal(c, victim)
	Check(AwaitReady(nil, victim))
	w.requireProgress()
	log.Println("   ", w.takeDelays())
}

// requireExpiry freezes the applications, which still hold locks. Their agents must not keep the leases alive.
func requireExpiry(c *Cluster, w *workload) {
	for _, app := range w.applications {
		Check(app.Signal(syscall.SIGSTOP))
	}
	Retry("the expiry of the locks of frozen applications", func(ctx context.Context) (any, error) {
		locks, err := c.Root.Get(ctx, lockPrefix, clientv3.WithPrefix())
		if err == nil && locks.Count > 0 {
			err = fmt.Errorf("%s is left", locks.Kvs[0].Key)
		}
		return nil, err
	})
}
