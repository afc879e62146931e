package clientv3

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"holdfast/compat/etcd/harness"
)

// callLimit is far below the time for which a member lets the calls of other clients wait.
const callLimit = 2 * time.Second

// failures makes enough calls and streams to reach every endpoint, and returns the errors that the application sees.
func failures(ctx context.Context, c *clientv3.Client) (failed []error) {
	call := func(what string, do func(context.Context) error) {
		limited, cancel := context.WithTimeout(ctx, callLimit)
		defer cancel()
		if err := do(limited); err != nil {
			failed = append(failed, fmt.Errorf("%s: %w", what, err))
		}
	}
	// Each kind in a row, because the client takes the endpoints in turn.
	each := func(what string, do func(context.Context) error) {
		for range 2 * len(c.Endpoints()) {
			call(what, do)
		}
	}
	var lease *clientv3.LeaseGrantResponse
	var put *clientv3.PutResponse
	each("grant", func(ctx context.Context) (err error) { lease, err = c.Grant(ctx, 60); return })
	each("txn", func(ctx context.Context) error {
		_, err := c.Txn(ctx).Then(clientv3.OpPut("k", "")).Commit()
		return err
	})
	each("put", func(ctx context.Context) (err error) { put, err = c.Put(ctx, "k", "v"); return })
	each("get", func(ctx context.Context) error { _, err := c.Get(ctx, "k"); return err })
	if len(failed) > 0 {
		return failed
	}
	each("time to live", func(ctx context.Context) error { _, err := c.TimeToLive(ctx, lease.ID); return err })
	each("keep alive", func(ctx context.Context) error { _, err := c.KeepAliveOnce(ctx, lease.ID); return err })
	each("watch", func(ctx context.Context) error {
		watcher := clientv3.NewWatcher(c)
		defer watcher.Close()
		answer := <-watcher.Watch(ctx, "k", clientv3.WithRev(put.Header.Revision))
		return errors.Join(answer.Err(), ctx.Err())
	})
	return failed
}

func writeFailures(ctx context.Context, c *clientv3.Client) (failed []error) {
	limited, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	for range 2 * len(c.Endpoints()) {
		if _, err := c.Put(limited, "k", "v"); err != nil {
			failed = append(failed, err)
		}
	}
	return failed
}

// TestRemovedMember: a member that is removed, and not stopped, stays among the endpoints.
func TestRemovedMember(t *testing.T) {
	cluster := startCluster(t, 3, nil)
	a, ctx := record(t)
	c := cluster.client()
	leader := cluster.awaitLeader(c)
	id := must(c.Status(ctx, cluster.Endpoints[(leader+1)%3])).Header.MemberId
	// etcd changes no member in its first seconds.
	for admin := cluster.client(at(cluster.Endpoints[leader])); ; time.Sleep(time.Second) {
		if _, err := admin.MemberRemove(ctx, id); err == nil || ctx.Err() != nil {
			break
		}
	}
	// Calls that are under way when etcd's process exits would fail.
	time.Sleep(500 * time.Millisecond)
	a.log("before it has noticed: %v", writeFailures(ctx, c))
	time.Sleep(5 * time.Second)
	a.log("afterwards: %v", failures(ctx, c))
}

// holdfastOnly skips the test on etcd, and returns a function that runs holdfastctl.
func holdfastOnly(t *testing.T) func(c *cluster, args ...string) *exec.Cmd {
	running = t
	server := must(filepath.EvalSymlinks(must(exec.LookPath("etcd"))))
	if filepath.Base(server) != "holdfast" {
		t.Skip("etcd lacks this feature")
	}
	return func(c *cluster, args ...string) *exec.Cmd {
		return exec.Command(server+"ctl", append(args, "--endpoints", strings.Join(c.Endpoints, ","))...)
	}
}

func succeed(t *testing.T, command func() *exec.Cmd) {
	t.Helper()
	for begun := time.Now(); ; time.Sleep(100 * time.Millisecond) {
		if output, err := command().CombinedOutput(); err == nil {
			return
		} else if time.Since(begun) > harness.StepTimeout {
			t.Fatalf("%v: %s", err, output)
		}
	}
}

// join starts one more member, and returns when it answers.
func (c *cluster) join(ctx context.Context, add func(context.Context, []string) (*clientv3.MemberAddResponse, error), flags ...string) {
	m := c.NewMember()
	must(add(ctx, []string{m.PeerURL}))
	c.StartMember(m, []string{"etcd", "--initial-cluster-state", "existing"}, flags...)
	must(c.client().Status(ctx, m.Endpoint))
}

// TestMembersThatCannotServe: no call fails, whatever the state of one endpoint.
func TestMembersThatCannotServe(t *testing.T) {
	ctl := holdfastOnly(t)
	// The other members cannot reach one that listens here.
	elsewhere := []string{"--listen-peer-urls", "http://" + harness.FreeAddress()}
	for _, state := range []string{"learner", "standby", "witness", "joining", "no leader since its start", "game day"} {
		t.Run(state, func(t *testing.T) {
			running = t
			ctx, cancel := context.WithTimeout(context.Background(), testLimit)
			defer cancel()
			cluster := startCluster(t, 3, nil, "--allow-gameday")
			succeed(t, func() *exec.Cmd { return ctl(cluster, "upgrade", "finish") })
			c := cluster.client()
			switch follower := (cluster.awaitLeader(c) + 1) % 3; state {
			case "learner":
				cluster.join(ctx, c.MemberAddAsLearner)
			case "standby":
				cluster.join(ctx, c.MemberAddAsLearner, "--role", "standby")
			case "witness":
				cluster.join(ctx, c.MemberAdd, "--role", "witness")
			case "joining":
				cluster.join(ctx, c.MemberAdd, elsewhere...)
			case "no leader since its start":
				cluster.Members[follower].Stop(syscall.SIGTERM)
				cluster.Members[follower].Command = append(cluster.Members[follower].Command, elsewhere...)
				cluster.Members[follower].Start()
				must(cluster.client().Status(ctx, cluster.Endpoints[follower]))
			case "game day":
				gameday := ctl(cluster, "gameday", "member", "--max-gap", "10s")
				progress := must(gameday.StderrPipe())
				must(0, gameday.Start())
				defer func() { _, _ = gameday.Process.Kill(), gameday.Wait() }()
				must(progress.Read(make([]byte, 1000)))
				time.Sleep(2 * time.Second)
			}
			c = cluster.client()
			// Until all connections are open, and a new member has its role.
			time.Sleep(time.Second)
			if failed := failures(ctx, c); len(failed) > 0 {
				t.Errorf("%d failures: %v", len(failed), failed)
			}
		})
	}
}

// TestRateLimit: the client knows the error, and resumes more watches than the limit allows in a second.
func TestRateLimit(t *testing.T) {
	ctl := holdfastOnly(t)
	ctx, cancel := context.WithTimeout(context.Background(), testLimit)
	defer cancel()
	cluster := startCluster(t, 1, nil)
	c := cluster.client()
	var watches []clientv3.WatchChan
	for range 100 {
		watches = append(watches, c.Watch(ctx, "app/k"))
	}
	succeed(t, func() *exec.Cmd {
		return ctl(cluster, "limits", "set", "--prefix", "app/", "--requests-per-second", "50")
	})
	// An agent would repeat the rejected call until it succeeds.
	direct := cluster.client(at(cluster.Endpoints...))
	var err error
	for err == nil {
		_, err = direct.Get(ctx, "app/k")
	}
	if !errors.Is(err, rpctypes.ErrTooManyRequests) {
		t.Errorf("not ErrTooManyRequests: %v", err)
	}
	cluster.Members[0].Kill()
	cluster.Members[0].Start()
	cluster.awaitLeader(c)
	time.Sleep(3 * time.Second)
	must(c.Put(ctx, "app/k", "v"))
	for i, watch := range watches {
		if answer, _ := next(t, watch); len(answer.Events) != 1 {
			t.Fatalf("watch %d: %v", i, answer.Err())
		}
	}
}
