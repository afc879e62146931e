package clientv3

import (
	"crypto/sha256"
	"errors"
	"io"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestMaintenance(t *testing.T) {
	cluster := startCluster(t, 3, nil)
	a, ctx := record(t)
	c := cluster.client()
	for range 10 {
		must(c.Put(ctx, "k", "v"))
	}
	status := must(c.Status(ctx, c.Endpoints()[0]))
	a.log("errors %q, learner %t, quota %d, %s, downgrade %t", status.Errors, status.IsLearner, status.DbSizeQuota,
		a.revision(status.Header), status.DowngradeInfo.GetEnabled())
	a.log("sizes known %t, log applied %t", status.DbSize >= status.DbSizeInUse && status.DbSizeInUse > 0,
		status.RaftAppliedIndex > 0 && status.RaftAppliedIndex <= status.RaftIndex)

	hashes := map[uint32]bool{}
	for _, endpoint := range cluster.Endpoints {
		hash := must(c.HashKV(ctx, endpoint, 8))
		a.log("hash at %s, compacted %d", a.relative(hash.HashRevision), hash.CompactRevision)
		hashes[hash.Hash] = true
		_, err := c.Defragment(ctx, endpoint)
		a.done("defragment", err)
	}
	a.log("different hashes: %d", len(hashes))

	snapshot := must(c.SnapshotWithVersion(ctx))
	copied := must(io.ReadAll(snapshot.Snapshot))
	a.log("snapshot of %s, with a digest behind it: %t", a.revision(snapshot.Header), len(copied)%512 == sha256.Size)

	for _, version := range []string{"3.2", "4.0", "three", "3.2.0"} {
		_, err := c.Downgrade(ctx, clientv3.DowngradeValidate, version)
		a.done("may go down to "+version, err)
	}
	_, err := c.Downgrade(ctx, clientv3.DowngradeCancel, "")
	a.done("cancel a downgrade", err)
}

// TestMembers adds a member that never starts, as a learner and as a voter.
func TestMembers(t *testing.T) {
	cluster := startCluster(t, 3, nil)
	a, ctx := record(t)
	c := cluster.client()
	learner, err := c.MemberAddAsLearner(ctx, []string{"http://127.0.0.1:1"})
	// etcd requires that its members have been connected for 5 s.
	for errors.Is(err, rpctypes.ErrUnhealthy) {
		time.Sleep(500 * time.Millisecond)
		learner, err = c.MemberAddAsLearner(ctx, []string{"http://127.0.0.1:1"})
	}
	if err != nil {
		t.Fatal(err)
	}
	a.log("%d members, learner %t", len(learner.Members), learner.Member.IsLearner)
	_, err = c.MemberPromote(ctx, learner.Member.ID)
	a.done("promote one that never started", err)
	_, err = c.MemberAddAsLearner(ctx, []string{"http://127.0.0.1:2"})
	a.done("a second learner", err)
	// etcd derives the id of a member from its address and the second.
	time.Sleep(time.Second)
	_, err = c.MemberAdd(ctx, []string{"http://127.0.0.1:1"})
	a.done("the same address", err)
	updated := must(c.MemberUpdate(ctx, learner.Member.ID, []string{"http://127.0.0.1:3"}))
	a.log("%d members after an update", len(updated.Members))
	a.log("%d members after the removal", len(must(c.MemberRemove(ctx, learner.Member.ID)).Members))
	_, err = c.MemberRemove(ctx, learner.Member.ID)
	a.done("remove again", err)

	leader := cluster.awaitLeader(c)
	target := must(c.Status(ctx, cluster.Endpoints[(leader+1)%3])).Header.MemberId
	_, err = cluster.client(at(cluster.Endpoints[leader])).MoveLeader(ctx, target)
	a.done("move the leader", err)
	a.log("moved: %t", cluster.awaitLeader(c) == (leader+1)%3)
	_, err = cluster.client(at(cluster.Endpoints[leader])).MoveLeader(ctx, target)
	a.done("move it from a follower", err)
}

// TestVersion: the client rejects servers that are more than one release behind, with RejectOldCluster.
func TestVersion(t *testing.T) {
	cluster := startCluster(t, 1, nil)
	a, _ := record(t)
	client, err := clientv3.New(clientv3.Config{Endpoints: cluster.ClientEndpoints(), RejectOldCluster: true})
	a.done("connect", err)
	if err == nil {
		_ = client.Close()
	}
}
