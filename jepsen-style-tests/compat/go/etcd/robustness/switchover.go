package main

import (
	"bytes"
	"context"
	"path/filepath"
	"slices"
	"strings"

	. "holdfast/compat/etcd/harness"
)

const switchoverCount = 3

// recordSwitchovers moves the writes between two clusters several times, each time during a fault in one of them.
func recordSwitchovers(p profile) *history {
	east := newCluster("east").startHoldfast()
	west := newCluster("west").startHoldfast("--follow", east.archive())
	load := startTraffic(p, east)
	from, to := east, west
	for range switchoverCount {
		switchOver(load, from, to)
		from, to = to, from
	}
	h := load.finish()
	h.awaitPersisted(func() []request { return readEpochs(east, west) })
	east.killAll()
	west.killAll()
	return h
}

// switchOver moves some clients too early and some too late, so that both clusters get requests in each role.
func switchOver(load *workload, from, to *cluster) {
	load.moveClients(0, to)
	duringFault(func() { from.switchTo(to) }, from, to)
	Retry("the switchover", func(context.Context) ([]byte, error) { return from.switchTo(to) })
	load.moveClients(1, to)
	to.awaitWrites()
	load.moveClients(2, to)
	to.awaitWrites()
}

func (c *cluster) switchTo(target *cluster) ([]byte, error) {
	return c.control("replication", "switchover", "--to", strings.Join(target.Endpoints, ","))
}

// readEpochs returns the writes of each primary, from its promotion to its demotion. Its log may have others before
// and after those, which it has rejected.
func readEpochs(first, second *cluster) (requests []request) {
	type start struct {
		log   raftLog
		index uint64
	}
	starts := map[uint64]start{}
	for _, c := range []*cluster{first, second} {
		entries := readLog(c)
		if c == first {
			starts[0] = start{entries, 0}
		}
		readObjects(filepath.Join(c.archive(), "*/epochs/*"), func(number uint64, record message) {
			epoch := record.get(recordEpoch)
			if bytes.Equal(epoch.get(epochPrimary).get(clusterTimeline), record.get(recordTimeline)) {
				starts[number] = start{entries, epoch.get(epochStart).number(positionIndex) + 1}
			}
		})
	}
	for epoch := uint64(0); starts[epoch].log != nil; epoch++ {
		commands := starts[epoch].log.commandsFrom(starts[epoch].index)
		end := slices.IndexFunc(commands, func(command message) bool {
			change := command.get(commandReplication)
			return change.get(replicationDemote) != nil && change.number(replicationEpoch) == epoch
		})
		if end < 0 {
			return append(requests, toRequests(commands)...)
		}
		requests = append(requests, toRequests(commands[:end])...)
	}
	return requests
}
