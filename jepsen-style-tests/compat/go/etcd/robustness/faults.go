package main

import (
	"log"
	"math/rand/v2"
	"sync"
	"syscall"
	"time"

	. "holdfast/compat/etcd/harness"
)

// A fault is healed when its function returns.
type fault func(*cluster)

var faults = []fault{kill, pause, isolate, restart}

// Some faults end before an election, and some after a client's timeout.
func sleepDuringFault() { time.Sleep(rand.N(clientTimeout * 3 / 2)) }

func kill(c *cluster) { stopAndStart(c.Victims(), syscall.SIGKILL) }

// restart is a clean one, in which a leader transfers its leadership.
func restart(c *cluster) { stopAndStart(c.Victims()[:1], syscall.SIGTERM) }

func stopAndStart(victims []*Member, signal syscall.Signal) {
	for _, m := range victims {
		log.Printf("stopping %s: %v", m.Name, signal)
		m.Stop(signal)
	}
	sleepDuringFault()
	for _, m := range victims {
		m.Start()
	}
}

func pause(c *cluster) {
	victims := c.Victims()
	for _, m := range victims {
		log.Println("pausing", m.Name)
		Check(m.Process().Signal(syscall.SIGSTOP))
	}
	sleepDuringFault()
	for _, m := range victims {
		log.Println("resuming", m.Name)
		Check(m.Process().Signal(syscall.SIGCONT))
	}
}

// isolate cuts a member off from its peers, but not from its clients, at least until another member leads.
func isolate(c *cluster) {
	victim := c.Victims()[0]
	log.Println("isolating", victim.Name)
	c.Isolate(victim)
	sleepDuringFault()
	log.Println("reconnecting", victim.Name)
	c.Reconnect()
}

// duringFault runs an action while one of the clusters has a fault, and returns when both have ended.
func duringFault(action func(), clusters ...*cluster) {
	var running sync.WaitGroup
	running.Go(action)
	// From 2 ms to 1 s, because the duration of the action depends on the machine.
	time.Sleep(2 * time.Millisecond << rand.IntN(10))
	faults[rand.IntN(len(faults))](clusters[rand.IntN(len(clusters))])
	running.Wait()
}

// recordFaults runs one cluster through each kind of fault, in a random order.
func recordFaults(p profile) *history {
	c := newCluster("holdfast").startHoldfast()
	load := startTraffic(p, c)
	for _, number := range rand.Perm(len(faults)) {
		faults[number](c)
		c.awaitWrites()
	}
	h := load.finish()
	h.awaitPersisted(func() []request { return readRequests(c) })
	c.killAll()
	return h
}
