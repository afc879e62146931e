package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	. "holdfast/compat/etcd/harness"
)

// recordCutover starts the traffic at etcd, and moves it to Holdfast during faults in both clusters.
func recordCutover(p profile) *history {
	etcd, holdfast := newCluster("etcd"), newCluster("holdfast").startHoldfast()
	etcd.Start(*etcdProgram, progressFlags...)
	load := startTraffic(p, etcd)
	// Holdfast may repeat a compaction of etcd later, and serves the old revisions meanwhile. The model forbids that.
	load.stopCompactions()
	Retry("the start of the migration", func(context.Context) ([]byte, error) {
		return holdfast.control("migrate", "start", "--from", strings.Join(etcd.Endpoints, ","))
	})
	holdfast.awaitPhase("following")
	// All move before the cut-over, because a fenced etcd answers reads with old data.
	for number := range holdfast.Members {
		duringFault(func() { load.moveClients(number, holdfast) }, etcd, holdfast)
		holdfast.awaitWrites()
	}
	cutOver := func() { holdfast.control("migrate", "cutover", "--yes") }
	duringFault(cutOver, etcd, holdfast)
	for holdfast.awaitPhase("following", "moved") != "moved" {
		cutOver()
	}
	load.startCompactions()
	holdfast.awaitWrites()
	etcd.killAll()
	faults[rand.IntN(len(faults))](holdfast)
	holdfast.awaitWrites()

	h, before := load.finish(), readEtcdRequests(etcd)
	h.awaitPersisted(func() []request { return slices.Concat(before, readRequestsAfterCutover(holdfast)) })
	holdfast.killAll()
	return h
}

// awaitPhase returns the phase of the migration, as soon as it is one of these.
func (c *cluster) awaitPhase(phases ...string) string {
	return Retry("the migration", func(context.Context) (string, error) {
		var status struct{ Phase string }
		// Its exit code also reports problems that pass.
		output, _ := c.control("migrate", "status", "-w", "json")
		if json.Unmarshal(output, &status) == nil && slices.Contains(phases, status.Phase) {
			return status.Phase, nil
		} else if status.Phase == "failed" {
			log.Fatalf("migration failed: %s", strings.TrimSpace(string(output)))
		}
		return "", fmt.Errorf("phase %q, expected one of %q", status.Phase, phases)
	})
}

// readEtcdRequests returns the writes that a stopped etcd has executed. The framework's own reader panics at the alarm
// that is the fence, and would keep the writes that this has rejected.
func readEtcdRequests(c *cluster) (requests []request) {
	var committed []*raftpb.Entry
	var commitIndex uint64
	for _, m := range c.Members {
		state, entries, err := report.ReadWAL(zap.NewNop(), m.DataDir)
		Check(err)
		if state.GetCommit() > commitIndex {
			commitIndex = state.GetCommit()
			committed = slices.DeleteFunc(entries, func(e *raftpb.Entry) bool { return e.GetIndex() > commitIndex })
		}
	}
	fences := map[uint64]bool{}
	for _, entry := range committed {
		if entry.GetType() != raftpb.EntryNormal || len(entry.Data) == 0 {
			continue
		}
		switch r := decode[pb.InternalRaftRequest](entry.Data); {
		case r.Alarm.GetAction() == pb.AlarmRequest_ACTIVATE:
			fences[r.Alarm.MemberID] = true
		case r.Alarm.GetAction() == pb.AlarmRequest_DEACTIVATE:
			delete(fences, r.Alarm.MemberID)
		case len(fences) == 0 && isClientWrite(r) && !isFenceProbe(r):
			requests = append(requests, r)
		}
	}
	if len(fences) == 0 {
		log.Fatalf("etcd's log ends without a fence: entry %d", commitIndex)
	}
	return requests
}

// isFenceProbe recognizes the write with which Holdfast tests a fence. Its condition never holds.
func isFenceProbe(r request) bool {
	compares := r.Txn.GetCompare()
	return len(compares) == 1 && compares[0].Result == pb.Compare_LESS && string(compares[0].Key) == "\x00"
}

// readRequestsAfterCutover returns the writes after the promotion. Those of earlier generations were undone.
func readRequestsAfterCutover(c *cluster) []request {
	commands := readLog(c).commandsFrom(0)
	var generation uint64
	var executed []message
	for number, command := range commands {
		change := command.get(commandReplication).get(replicationMigrate)
		if change.get(migrationPromote) != nil && change.number(migrationGeneration) > generation {
			generation, executed = change.number(migrationGeneration), commands[number+1:]
		}
	}
	return toRequests(executed)
}
