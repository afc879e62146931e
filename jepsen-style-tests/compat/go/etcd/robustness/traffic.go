package main

import (
	"context"
	"fmt"
	"log"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.uber.org/zap"
	"golang.org/x/time/rate"

	. "holdfast/compat/etcd/harness"
)

const (
	// In place of the framework's 200 ms. On a busy machine most writes would have no answer within those, and the
	// validator would have to try both outcomes of each.
	clientTimeout = 2 * time.Second
	// Written once, after all other writes.
	lastKey = "last"
)

type profile struct {
	name        string
	requests    traffic.Traffic
	load        traffic.KeyValue
	compaction  traffic.Compaction
	hasOldReads bool
}

// Each kind of traffic that the framework has.
var profiles = []profile{
	{"EtcdPutDeleteLease", traffic.EtcdPutDeleteLease, traffic.KeyValueMedium, traffic.CompactionDefault, true},
	{"Kubernetes", traffic.Kubernetes, traffic.KeyValueHigh, traffic.CompactionDefault, true},
	{"EtcdPut", traffic.EtcdPut, traffic.KeyValueHigh, traffic.CompactionDefault, true},
	{"KubernetesCreateDelete", traffic.KubernetesCreateDelete, traffic.KeyValueMedium, traffic.CompactionDefault, true},
	{"EtcdDelete", traffic.EtcdDelete, traffic.KeyValueMedium, traffic.CompactionFrequent, false},
}

// workload is the framework's clients. They reach each member through a proxy, so that they can move to another
// cluster with their open watches.
type workload struct {
	profile           profile
	proxies           []*Proxy
	endpoints         []string
	clients           *client.ClientSet
	stop              chan struct{}
	lastRevision      chan int64
	running, watching sync.WaitGroup
	// Returns when the last compaction has ended.
	stopCompactions func()
}

// startTraffic returns after the first writes. The cluster must be at revision 1, where the validator's model begins.
func startTraffic(p profile, c *cluster) *workload {
	traffic.RequestTimeout, traffic.WatchTimeout = clientTimeout, clientTimeout
	w := &workload{profile: p, stop: make(chan struct{}), lastRevision: make(chan int64, 1)}
	for number := range c.Members {
		front := NewProxy(RouteTo(c.clientEndpoint(number)), OpenGate)
		w.proxies, w.endpoints = append(w.proxies, front), append(w.endpoints, "http://"+front.Address)
	}
	c.Leader()
	ctx, logger, ids := context.Background(), zap.NewNop(), identity.NewIDProvider()
	w.clients = client.NewSet(ids, time.Now())
	log.Println("the times of the history begin")
	Check(traffic.CheckEmptyDatabaseAtStart(ctx, logger, w.endpoints, w.clients))
	w.watching.Go(func() {
		Check(client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg: logger, Endpoints: w.endpoints, MaxRevisionChan: w.lastRevision, ClientSet: w.clients}))
	})

	writes := traffic.RunTrafficLoopParam{IDs: ids, Finish: w.stop, LeaseIDStorage: identity.NewLeaseIDStorage()}
	writes.QPSLimiter = rate.NewLimiter(rate.Limit(p.load.MaximalQPS), p.load.BurstableQPS)
	writes.NonUniqueRequestConcurrencyLimiter = traffic.NewConcurrencyLimiter(p.load.MaxNonUniqueRequestConcurrency)
	writes.KeyStore, writes.Storage = traffic.NewKeyStore(10, "key"), traffic.NewKubernetesStorage()
	Check(traffic.SimulateKeyValueTraffic(ctx, &w.running, &p.load, w.endpoints, w.clients, p.requests, writes))
	watches := traffic.RunWatchLoopParam{Config: traffic.WatchDefault, Finish: w.stop, Logger: logger,
		QPSLimiter: writes.QPSLimiter, KeyStore: writes.KeyStore, Storage: writes.Storage}
	Check(traffic.SimulateWatchTraffic(ctx, &w.running, &watches.Config, w.endpoints, w.clients, p.requests, watches))
	w.startCompactions()
	c.awaitWrites()
	return w
}

// moveClients leads one of the clients' endpoints to another cluster.
func (w *workload) moveClients(endpoint int, target *cluster) {
	log.Println("moving clients to", target.Members[endpoint].Name)
	w.proxies[endpoint].MoveTo(target.clientEndpoint(endpoint))
}

func (w *workload) startCompactions() {
	var running sync.WaitGroup
	compactor, stop := Must(w.clients.NewClient(w.endpoints)), make(chan struct{})
	running.Go(func() { w.compact(compactor, stop) })
	w.stopCompactions = func() {
		close(stop)
		running.Wait()
	}
}

// compact runs the framework's loop. That draws a revision between its last compaction and a member's status, and
// panics if the member is behind that compaction. It then starts again.
func (w *workload) compact(c *client.RecordingClient, stop chan struct{}) {
	defer func() {
		if cause := recover(); strings.Contains(fmt.Sprint(cause), "invalid argument to Int") {
			w.compact(c, stop)
		} else if cause != nil {
			panic(cause)
		}
	}()
	settings := traffic.RunCompactLoopParam{Period: w.profile.compaction.Period, Finish: stop}
	w.profile.requests.RunCompactLoop(context.Background(), c, settings)
}

// finish ends the traffic with a write of lastKey, and waits until a watch at each member has seen that.
func (w *workload) finish() *history {
	log.Println("ending the traffic")
	close(w.stop)
	w.stopCompactions()
	w.running.Wait()
	writer, attempt := Must(w.clients.NewClient(w.endpoints)), 0
	var value string
	w.lastRevision <- Retry("the last write", func(ctx context.Context) (int64, error) {
		attempt++
		value = fmt.Sprint(attempt)
		response, err := writer.Put(ctx, lastKey, value)
		if err != nil {
			return 0, err
		}
		return response.Header.Revision, nil
	})
	log.Println("waiting for the watches")
	w.watching.Wait()
	return &history{profile: w.profile, reports: w.clients.Reports(), lastValue: value}
}
