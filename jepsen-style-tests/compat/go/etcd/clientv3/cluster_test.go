package clientv3

import (
	"context"
	"crypto/tls"
	"errors"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"holdfast/compat/etcd/harness"
)

type cluster struct {
	*harness.Cluster
	t   testing.TB
	tls *tls.Config
}

type security struct {
	flags  []string
	client *tls.Config
}

// startCluster starts the program `etcd` of the PATH, with etcd's flags, and stops it when the test ends.
func startCluster(t testing.TB, size int, secure *security, flags ...string) *cluster {
	t.Helper()
	c := &cluster{t: t}
	scheme := "http"
	if secure != nil {
		scheme, c.tls = "https", secure.client
		flags = append(flags, secure.flags...)
	}
	c.Cluster = harness.NewTestCluster(t, scheme, size)
	c.Start("etcd", append([]string{"--watch-progress-notify-interval", "1s"}, flags...)...)
	if secure != nil && c.UsesAgent() {
		t.Skip("an agent cannot pass on the certificates of its clients")
	}
	client := c.client()
	c.awaitLeader(client)
	c.awaitPublished(client)
	return c
}

// awaitPublished waits until the member list has all names and client URLs. Holdfast answers before it has published
// them, etcd does not.
func (c *cluster) awaitPublished(client *clientv3.Client) {
	c.t.Helper()
	_, err := harness.Await(func(ctx context.Context) (any, error) {
		list, err := client.MemberList(ctx)
		if err != nil {
			return nil, err
		}
		published := slices.DeleteFunc(list.Members, func(m *pb.Member) bool { return len(m.ClientURLs) == 0 })
		if len(published) != len(c.Members) {
			return nil, errors.New("the members did not publish their URLs")
		}
		return nil, nil
	})
	if err != nil {
		c.t.Fatal(err)
	}
}

// client connects to the members named by change, or else to all or their agent, and is closed when the test ends.
func (c *cluster) client(change ...func(*clientv3.Config)) *clientv3.Client {
	c.t.Helper()
	config := clientv3.Config{DialTimeout: 10 * time.Second, TLS: c.tls, Logger: zap.NewNop()}
	config.Endpoints = c.ClientEndpoints()
	for _, change := range change {
		change(&config)
	}
	client, err := clientv3.New(config)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = client.Close() })
	return client
}

func at(endpoints ...string) func(*clientv3.Config) {
	return func(config *clientv3.Config) { config.Endpoints = endpoints }
}

func as(name, password string) func(*clientv3.Config) {
	return func(config *clientv3.Config) { config.Username, config.Password = name, password }
}

// awaitApplied returns once all members of a client have applied its writes. The client spreads its calls over them,
// and a watch or a serializable read sees only what its own member has applied.
func awaitApplied(ctx context.Context, client *clientv3.Client) {
	for _, endpoint := range client.Endpoints() {
		member := must(clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()}))
		must(member.Get(ctx, "any"))
		_ = member.Close()
	}
}

// awaitLeader returns the number of the leader, once all running members agree on it and a read succeeds.
func (c *cluster) awaitLeader(client *clientv3.Client) int {
	c.t.Helper()
	leader, err := harness.Await(func(ctx context.Context) (int, error) {
		leader, err := c.FindLeader(ctx, client)
		if err == nil {
			_, err = client.Get(ctx, "ready")
		}
		return leader, err
	})
	if err != nil {
		c.t.Fatal("the members found no leader: ", err)
	}
	return leader
}
