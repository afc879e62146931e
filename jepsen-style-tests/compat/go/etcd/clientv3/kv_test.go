package clientv3

import (
	"context"
	"maps"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/clientv3util"
	"go.etcd.io/etcd/client/v3/kubernetes"
)

func TestKV(t *testing.T) {
	a, c, ctx := begin(t)
	for _, key := range []string{"a/1", "a/2", "a/3", "b"} {
		a.to("put " + key)(c.Put(ctx, key, "value of "+key))
	}
	a.to("put again")(c.Put(ctx, "a/2", "new", clientv3.WithPrevKV()))
	a.to("keep the value")(c.Put(ctx, "a/2", "", clientv3.WithIgnoreValue(), clientv3.WithPrevKV()))
	a.to("keep no value")(c.Put(ctx, "absent", "", clientv3.WithIgnoreValue()))
	a.to("no key")(c.Put(ctx, "", "v"))
	a.to("too large")(c.Put(ctx, "large", strings.Repeat("x", 1_600_000)))
	a.to("absent lease")(c.Put(ctx, "a", "", clientv3.WithLease(99)))

	gets := map[string][]clientv3.OpOption{
		"1 one":              nil,
		"2 prefix":           {clientv3.WithPrefix()},
		"3 limit":            {clientv3.WithPrefix(), clientv3.WithLimit(2)},
		"4 from key":         {clientv3.WithFromKey(), clientv3.WithKeysOnly()},
		"5 count":            {clientv3.WithPrefix(), clientv3.WithCountOnly()},
		"6 last modified":    clientv3.WithLastRev(),
		"7 by value":         {clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByValue, clientv3.SortDescend)},
		"8 as of the past":   {clientv3.WithPrefix(), clientv3.WithRev(3)},
		"9 of the future":    {clientv3.WithPrefix(), clientv3.WithRev(1000)},
		"A serializable":     {clientv3.WithPrefix(), clientv3.WithSerializable(), clientv3.WithRev(3)},
		"B by revisions":     {clientv3.WithPrefix(), clientv3.WithMinModRev(3), clientv3.WithMaxCreateRev(3)},
		"C limit and filter": {clientv3.WithPrefix(), clientv3.WithMinModRev(4), clientv3.WithLimit(1)},
	}
	awaitApplied(ctx, c)
	for _, name := range sorted(gets) {
		a.to("get " + name)(c.Get(ctx, "a/", gets[name]...))
		a.to("stream " + name)(streamed(ctx, c, "a/", gets[name]...))
	}

	a.to("delete one")(c.Delete(ctx, "b", clientv3.WithPrevKV()))
	a.to("delete none")(c.Delete(ctx, "b"))
	a.to("delete prefix")(c.Delete(ctx, "a/", clientv3.WithPrefix(), clientv3.WithPrevKV()))
	a.to("compact")(c.Compact(ctx, 4, clientv3.WithCompactPhysical()))
	a.to("compact again")(c.Compact(ctx, 4))
	a.to("compact the future")(c.Compact(ctx, 1000))
	a.to("get compacted")(c.Get(ctx, "a/1", clientv3.WithRev(3)))
	a.to("stream compacted")(streamed(ctx, c, "a/1", clientv3.WithRev(3)))
	a.to("get kept")(c.Get(ctx, "a/1", clientv3.WithRev(4)))
}

// TestRangeStream reads an answer of several chunks.
func TestRangeStream(t *testing.T) {
	a, c, ctx := begin(t)
	value := strings.Repeat("v", 100_000)
	for i := range 40 {
		must(c.Put(ctx, "k/"+string(rune('A'+i)), value))
	}
	stream, err := c.GetStream(ctx, "k/", clientv3.WithPrefix())
	if err != nil {
		t.Fatal(err)
	}
	pieces, keys := 0, 0
	var last clientv3.RangeStreamResponse
	for piece := range stream {
		if err := piece.Err(); err != nil {
			t.Fatal(err)
		}
		pieces, keys, last = pieces+1, keys+len(piece.Kvs), piece
	}
	a.log("several pieces: %t, %d keys, then %s, count %d, more %t", pieces > 1, keys, a.revision(last.Header), last.Count,
		last.More)
}

func sorted[V any](all map[string]V) []string { return slices.Sorted(maps.Keys(all)) }

func streamed(ctx context.Context, c *clientv3.Client, key string, options ...clientv3.OpOption) (any, error) {
	stream, err := c.GetStream(ctx, key, options...)
	if err != nil {
		return nil, err
	}
	return clientv3.GetStreamToGetResponse(stream)
}

func TestTxn(t *testing.T) {
	a, c, ctx := begin(t)
	a.to("create")(c.Txn(ctx).If(clientv3util.KeyMissing("k")).Then(clientv3.OpPut("k", "1")).
		Else(clientv3.OpGet("k")).Commit())
	a.to("create again")(c.Txn(ctx).If(clientv3util.KeyMissing("k")).Then(clientv3.OpPut("k", "2")).
		Else(clientv3.OpGet("k")).Commit())
	a.to("compare all")(c.Txn(ctx).If(
		clientv3.Compare(clientv3.Value("k"), "=", "1"), clientv3.Compare(clientv3.Version("k"), "<", 2),
		clientv3.Compare(clientv3.ModRevision("k"), ">", 1), clientv3.Compare(clientv3.CreateRevision("k"), "!=", 0),
		clientv3.Compare(clientv3.LeaseValue("k"), "=", clientv3.NoLease),
		clientv3.Compare(clientv3.Value("k"), "=", "1").WithPrefix(),
	).Then(
		clientv3.OpPut("k", "2", clientv3.WithPrevKV()), clientv3.OpGet("k"), clientv3.OpPut("l", "3"),
		clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Value("k"), "=", "2")},
			[]clientv3.Op{clientv3.OpDelete("m", clientv3.WithPrevKV())}, []clientv3.Op{clientv3.OpGet("l")}),
	).Commit())
	a.to("one key twice")(c.Txn(ctx).Then(clientv3.OpPut("k", "1"), clientv3.OpPut("k", "2")).Commit())
	a.to("put and delete")(c.Txn(ctx).Then(clientv3.OpPut("k", "1"), clientv3.OpDelete("k")).Commit())
	a.to("only a read")(c.Txn(ctx).Then(clientv3.OpGet("", clientv3.WithFromKey())).Commit())
	a.to("nothing")(c.Txn(ctx).Commit())
	many := make([]clientv3.Op, 129)
	for i := range many {
		many[i] = clientv3.OpGet("k")
	}
	a.to("too many")(c.Txn(ctx).Then(many...).Commit())
	a.to("the past")(c.Txn(ctx).Then(clientv3.OpPut("m", "1"), clientv3.OpGet("k", clientv3.WithRev(2))).Commit())
	a.to("the future")(c.Txn(ctx).Then(clientv3.OpPut("m", "2"), clientv3.OpGet("k", clientv3.WithRev(99))).Commit())
	a.to("what is left")(c.Get(ctx, "", clientv3.WithFromKey()))
}

// TestKubernetes uses the client's Kubernetes interface.
func TestKubernetes(t *testing.T) {
	cluster := startCluster(t, 3, nil)
	a, ctx := record(t)
	c := must(kubernetes.New(clientv3.Config{Endpoints: cluster.ClientEndpoints()}))
	defer c.Close()
	put := func(name string, expected int64) {
		answer, err := c.Kubernetes.OptimisticPut(ctx, "/registry/"+name, []byte("v"), expected,
			kubernetes.PutOptions{GetOnFailure: true})
		a.log("put %s at %d: %t, revision %d, now %s, %s", name, expected, answer.Succeeded, answer.Revision,
			a.previous(answer.KV), words(err))
	}
	put("a", 0)
	put("a", 0)
	put("a", 2)
	put("b", 0)
	put("c", 0)
	one, err := c.Kubernetes.Get(ctx, "/registry/a", kubernetes.GetOptions{Revision: 2})
	a.log("get: %s, revision %d, %s", a.previous(one.KV), one.Revision, words(err))
	page, err := c.Kubernetes.List(ctx, "/registry/", kubernetes.ListOptions{Limit: 2})
	a.log("list: %s, %d in all, revision %d, %s", a.keys(page.Kvs), page.Count, page.Revision, words(err))
	page, err = c.Kubernetes.List(ctx, "/registry/", kubernetes.ListOptions{
		Limit: 2, Revision: page.Revision, Continue: string(page.Kvs[1].Key) + "\x00"})
	a.log("list on: %s, %d in all, revision %d, %s", a.keys(page.Kvs), page.Count, page.Revision, words(err))
	count, err := c.Kubernetes.Count(ctx, "/registry/", kubernetes.CountOptions{})
	a.log("count: %d, %s", count, words(err))
	gone, err := c.Kubernetes.OptimisticDelete(ctx, "/registry/a", 2, kubernetes.DeleteOptions{GetOnFailure: true})
	a.log("delete the old: %t, revision %d, now %s, %s", gone.Succeeded, gone.Revision, a.previous(gone.KV), words(err))
	gone, err = c.Kubernetes.OptimisticDelete(ctx, "/registry/a", 3, kubernetes.DeleteOptions{GetOnFailure: true})
	a.log("delete: %t, revision %d, %s", gone.Succeeded, gone.Revision, words(err))
}
