// Package clientv3 tests a server with etcd's Go client. The answers are compared with files in testdata, which
// contain those of a real etcd. To update them, run `ANSWERS=write go test` with that etcd in the PATH.
package clientv3

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/status"
)

const testLimit = 2 * time.Minute

// running is the current test. Tests run sequentially.
var running *testing.T

// answers are a test's lines for its file, equal on each run: revisions are relative to the start of the test.
type answers struct {
	t     *testing.T
	mu    sync.Mutex
	lines []string
	base  int64
}

// begin returns a client of a new cluster of three. The answers are compared when the test ends.
func begin(t *testing.T, flags ...string) (*answers, *clientv3.Client, context.Context) {
	t.Helper()
	c := startCluster(t, 3, nil, flags...)
	a, ctx := record(t)
	return a, c.client(), ctx
}

func record(t *testing.T) (*answers, context.Context) {
	t.Helper()
	running = t
	a := &answers{t: t, base: 1}
	ctx, cancel := context.WithTimeout(context.Background(), testLimit)
	t.Cleanup(func() {
		cancel()
		a.compare()
	})
	return a, ctx
}

func (a *answers) compare() {
	a.t.Helper()
	got := strings.Join(a.lines, "\n") + "\n"
	path := filepath.Join("testdata", a.t.Name()+".txt")
	if os.Getenv("ANSWERS") == "write" {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			a.t.Error(err)
		}
		return
	}
	wanted, err := os.ReadFile(path)
	if err != nil {
		a.t.Error(err)
		return
	}
	expected := strings.Split(strings.TrimSuffix(string(wanted), "\n"), "\n")
	for i := range max(len(expected), len(a.lines)) {
		if line, was := lineOf(a.lines, i), lineOf(expected, i); line != was {
			a.t.Errorf("%s:%d:\n  etcd: %s\n  here: %s", path, i+1, was, line)
			return
		}
	}
}

func lineOf(lines []string, i int) string {
	if i < len(lines) {
		return lines[i]
	}
	return "(nothing)"
}

func (a *answers) log(format string, args ...any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.lines = append(a.lines, strings.ReplaceAll(fmt.Sprintf(format, args...), "\n", `\n`))
}

// to records what a call answers: a.to("put")(client.Put(ctx, "k", "v")).
func (a *answers) to(call string) func(any, error) {
	return func(answer any, err error) {
		if err != nil {
			a.log("%s: %s", call, words(err))
			return
		}
		a.log("%s: %s", call, a.text(answer))
	}
}

func (a *answers) done(call string, err error) { a.log("%s: %s", call, words(err)) }

// must ends the running test if the call failed.
func must[T any](answer T, err error) T {
	if err != nil {
		running.Helper()
		running.Fatal(err)
	}
	return answer
}

func words(err error) string {
	if err == nil {
		return "ok"
	}
	if known, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return fmt.Sprintf("%s: %s", known.Code(), known.Error())
	}
	if of, ok := status.FromError(err); ok {
		return fmt.Sprintf("%s: %s", of.Code(), of.Message())
	}
	return err.Error()
}

func (a *answers) text(answer any) string {
	switch answer := answer.(type) {
	case *clientv3.PutResponse:
		return a.revision(answer.Header) + a.previous(answer.PrevKv)
	case *clientv3.DeleteResponse:
		return fmt.Sprintf("%s, %d deleted%s", a.revision(answer.Header), answer.Deleted, a.previous(answer.PrevKvs...))
	case *clientv3.GetResponse:
		return fmt.Sprintf("%s, %d of %d, more %t: %s", a.revision(answer.Header), len(answer.Kvs), answer.Count,
			answer.More, a.keys(answer.Kvs))
	case *clientv3.TxnResponse:
		return fmt.Sprintf("%s, %s", a.revision(answer.Header), a.branch(answer.Succeeded, answer.Responses))
	case *clientv3.CompactResponse:
		return a.revision(answer.Header)
	default:
		return fmt.Sprintf("%v", answer)
	}
}

func (a *answers) revision(header *pb.ResponseHeader) string {
	return fmt.Sprintf("revision %s", a.relative(header.GetRevision()))
}

func (a *answers) relative(revision int64) string {
	if revision == 0 {
		return "none"
	}
	return fmt.Sprintf("%+d", revision-a.base)
}

func (a *answers) previous(kvs ...*mvccpb.KeyValue) string {
	if len(kvs) == 0 || kvs[0] == nil {
		return ""
	}
	return ", before: " + a.keys(kvs)
}

func (a *answers) keys(kvs []*mvccpb.KeyValue) string {
	var all []string
	for _, kv := range kvs {
		leased := ""
		if kv.Lease != 0 {
			leased = ", leased"
		}
		all = append(all, fmt.Sprintf("%s=%q (created %s, modified %s, version %d%s)", kv.Key, shorten(kv.Value),
			a.relative(kv.CreateRevision), a.relative(kv.ModRevision), kv.Version, leased))
	}
	return "[" + strings.Join(all, " ") + "]"
}

func shorten(value []byte) string {
	if len(value) > 40 {
		return fmt.Sprintf("%s... %d bytes", value[:10], len(value))
	}
	return string(value)
}

func (a *answers) branch(succeeded bool, responses []*pb.ResponseOp) string {
	var all []string
	for _, response := range responses {
		switch op := response.Response.(type) {
		case *pb.ResponseOp_ResponseRange:
			all = append(all, "get "+a.text((*clientv3.GetResponse)(op.ResponseRange)))
		case *pb.ResponseOp_ResponsePut:
			all = append(all, "put "+a.text((*clientv3.PutResponse)(op.ResponsePut)))
		case *pb.ResponseOp_ResponseDeleteRange:
			all = append(all, "delete "+a.text((*clientv3.DeleteResponse)(op.ResponseDeleteRange)))
		case *pb.ResponseOp_ResponseTxn:
			all = append(all, "txn "+a.branch(op.ResponseTxn.Succeeded, op.ResponseTxn.Responses))
		}
	}
	return fmt.Sprintf("%t {%s}", succeeded, strings.Join(all, "; "))
}

func (a *answers) event(event *clientv3.Event) string {
	return fmt.Sprintf("%s %s%s", event.Type, a.keys([]*mvccpb.KeyValue{event.Kv}), a.previous(event.PrevKv))
}
