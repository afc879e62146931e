package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "holdfast/compat/etcd/harness"
	. "holdfast/compat/etcd/history"
)

const (
	measureTimeout    = 30 * time.Minute
	leasesPerMegabyte = 50
	probeClients      = 8
	probeInterval     = 10 * time.Millisecond
	probeDuration     = 10 * time.Second
)

// latencies are those of one kind of request. A failed one is repeated, and its latency includes that.
type latencies struct {
	mutex    sync.Mutex
	all      []time.Duration
	failures int
}

func (l *latencies) time(call func(context.Context) (any, error)) {
	start, failures := Now(), -1
	Retry("a request", func(ctx context.Context) (any, error) {
		failures++
		return call(ctx)
	})
	latency := Now() - start
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.all, l.failures = append(l.all, latency), l.failures+failures
}

func (l *latencies) String() string {
	slices.Sort(l.all)
	ms := func(percent int) float64 { return l.all[(len(l.all)-1)*percent/100].Seconds() * 1000 }
	return fmt.Sprintf("%7.1f %7.1f %7.1f %6d", ms(50), ms(99), ms(100), l.failures)
}

// probe prints the latencies of clients that put and get while an action runs.
func (m *migration) probe(title string, target *Cluster, action func()) {
	var puts, gets latencies
	probes, value := newLoops(), strings.Repeat("v", 256)
	for number := range probeClients {
		c, key := m.connectApp(target, number), fmt.Sprint(AppPrefix, number)
		defer c.Close()
		get(c.Client, key)
		probes.repeat(probeInterval, func() {
			puts.time(func(ctx context.Context) (any, error) { return c.Put(ctx, key, value) })
			gets.time(func(ctx context.Context) (any, error) { return c.Get(ctx, key) })
		})
	}
	action()
	probes.stop()
	fmt.Printf("%-28s %v   %v\n", title, &puts, &gets)
}

// discardSnapshot reads a snapshot at Holdfast's highest default rate, which shows the effect of etcd's own work.
func (m *migration) discardSnapshot() {
	const bytesPerSecond, parts = 100 << 20, 100
	snapshot := Must(m.etcd.Root.SnapshotWithVersion(context.Background())).Snapshot
	defer snapshot.Close()
	for range time.Tick(time.Second / parts) {
		_, err := io.CopyN(io.Discard, snapshot, bytesPerSecond/parts)
		if err == io.EOF {
			return
		}
		Check(err)
	}
}

// measure prints the figures of one migration. It does not fail on them, because they depend on the machine.
func measure() {
	m := newMigration(measureTimeout)
	leases := make([]clientv3.LeaseID, *megabytes*leasesPerMegabyte)
	inParallel(len(leases), 64, func(number int) {
		leases[number] = Retry("a lease", func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
			return m.etcd.Root.Grant(ctx, 24*60*60)
		}).ID
	})
	m.fill(*megabytes, leases)
	fmt.Printf("%d MB in values of %d bytes, %d leases\n", *megabytes, *valueBytes, len(leases))
	columns := " median     p99 longest failed"
	fmt.Printf("%-28s %30s   %30s\n%-28s %s   %[5]s\n", "", "puts, in ms", "gets, in ms", "", columns)

	wait := func() { time.Sleep(probeDuration) }
	// etcd's own work after the writes would count as the baseline.
	wait()
	m.probe("etcd, before", m.etcd, wait)
	m.probe("etcd, sending a snapshot", m.etcd, m.discardSnapshot)
	var start, copying time.Duration
	m.probe("etcd, during the download", m.etcd, func() {
		start = Now()
		m.start(true)
		m.await(2*PollInterval, func(status migrationStatus) bool {
			return status.Phase != "copying" || status.Progress.Copy.Step == "importing"
		})
	})
	m.probe("etcd, during the import", m.etcd, func() {
		m.awaitPhase("following")
		copying = Now() - start
	})
	m.probe("etcd, during a comparison", m.etcd, func() {
		m.await(time.Second, func(status migrationStatus) bool { return status.Comparison != nil })
		time.Sleep(time.Second)
	})
	m.probe("etcd, followed", m.etcd, wait)
	m.probe("Holdfast, following", m.holdfast, wait)
	m.probe("Holdfast, at the cut-over", m.holdfast, func() {
		Must(m.migrate("cutover", "--yes"))
		time.Sleep(time.Second)
	})
	m.probe("Holdfast, afterwards", m.holdfast, wait)
	fmt.Printf("the copy took %.1f s: %.1f MB/s\n\n", copying.Seconds(), float64(*megabytes)/copying.Seconds())
}
