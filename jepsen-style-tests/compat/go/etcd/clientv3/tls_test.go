package clientv3

import (
	"context"
	"crypto/tls"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"holdfast/compat/etcd/harness"
)

// TestTLS: clients need certificates, whose common name is the user.
func TestTLS(t *testing.T) {
	ca := harness.NewAuthority(t.TempDir())
	cluster := startCluster(t, 3, &security{client: ca.Client("root"), flags: ca.ServerFlags()})
	a, ctx := record(t)
	root := cluster.client()
	a.to("put")(root.Put(ctx, "k", "v"))

	stranger := harness.NewAuthority(t.TempDir()).Client("root")
	unknown := stranger.Clone()
	unknown.RootCAs = ca.Client("unused").RootCAs
	for name, config := range map[string]*tls.Config{
		"a server of an unknown authority": stranger, "a client of an unknown authority": unknown,
		"no certificate": {RootCAs: unknown.RootCAs},
	} {
		client := cluster.client(func(c *clientv3.Config) { c.TLS, c.MaxUnaryRetries = config, 1 })
		hurried, cancel := context.WithTimeout(ctx, 3*time.Second)
		if _, err := client.Get(hurried, "k"); err == nil {
			t.Errorf("%s: accepted", name)
		}
		cancel()
	}

	for _, user := range []string{"root", "ann"} {
		must(root.UserAddWithOptions(ctx, user, "", &clientv3.UserAddOptions{NoPassword: true}))
	}
	must(root.RoleAdd(ctx, "reader"))
	must(root.RoleGrantPermission(ctx, "reader", "k", "", clientv3.PermissionType(clientv3.PermRead)))
	must(root.RoleAdd(ctx, "root"))
	must(root.UserGrantRole(ctx, "root", "root"))
	must(root.UserGrantRole(ctx, "ann", "reader"))
	must(root.AuthEnable(ctx))
	ann := cluster.client(func(c *clientv3.Config) { c.TLS = ca.Client("ann") })
	a.to("root puts")(root.Put(ctx, "k", "w"))
	a.to("ann gets")(ann.Get(ctx, "k"))
	a.to("ann puts")(ann.Put(ctx, "k", "x"))
	eve := cluster.client(func(c *clientv3.Config) { c.TLS = ca.Client("eve") })
	a.to("eve, who is no user, gets")(eve.Get(ctx, "k"))
}
