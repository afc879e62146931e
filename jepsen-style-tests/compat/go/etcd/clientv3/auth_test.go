package clientv3

import (
	"context"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestAuth(t *testing.T) {
	cluster := startCluster(t, 3, nil)
	a, ctx := record(t)
	c := cluster.client()
	a.authStatus(ctx, c)
	_, err := c.AuthEnable(ctx)
	a.done("enable without root", err)
	for _, role := range []string{"root", "reader", "writer"} {
		_, err = c.RoleAdd(ctx, role)
		a.done("role "+role, err)
	}
	for _, user := range []string{"root", "ann", "ben"} {
		_, err = c.UserAdd(ctx, user, "secret of "+user)
		a.done("user "+user, err)
	}
	_, err = c.UserAddWithOptions(ctx, "no-password", "", &clientv3.UserAddOptions{NoPassword: true})
	a.done("user without a password", err)
	_, err = c.UserAdd(ctx, "ann", "x")
	a.done("user twice", err)
	_, err = c.RoleGrantPermission(ctx, "reader", "a/", "a0", clientv3.PermissionType(clientv3.PermRead))
	a.done("grant reading", err)
	_, err = c.RoleGrantPermission(ctx, "writer", "a/", clientv3.GetPrefixRangeEnd("a/"),
		clientv3.PermissionType(clientv3.PermReadWrite))
	a.done("grant writing", err)
	for user, role := range map[string]string{"root": "root", "ann": "reader", "ben": "writer"} {
		must(c.UserGrantRole(ctx, user, role))
	}
	_, err = c.UserGrantRole(ctx, "ann", "absent")
	a.done("grant an absent role", err)
	must(c.AuthEnable(ctx))
	a.authStatus(ctx, c)
	a.to("get without a user")(c.Get(ctx, "a/1"))

	root, ben := cluster.client(as("root", "secret of root")), cluster.client(as("ben", "secret of ben"))
	// A new watch logs in again, and another member of etcd may not have its token yet.
	ann := cluster.client(as("ann", "secret of ann"), at(cluster.ClientEndpoints()[0]))
	a.to("ben puts")(ben.Put(ctx, "a/1", "v"))
	a.to("ben puts elsewhere")(ben.Put(ctx, "b", "v"))
	a.to("ann gets")(ann.Get(ctx, "a/", clientv3.WithPrefix()))
	a.to("ann gets too much")(ann.Get(ctx, "a/", clientv3.WithFromKey()))
	a.to("ann puts")(ann.Put(ctx, "a/1", "w"))
	nested := clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut("a/1", "w")}, nil)
	a.to("ann puts in a transaction")(ann.Txn(ctx).Then(nested).Commit())
	_, err = ann.UserAdd(ctx, "eve", "x")
	a.done("ann adds a user", err)
	_, err = ann.MemberList(ctx)
	a.done("ann lists members", err)
	_, err = ann.AlarmList(ctx)
	a.done("ann lists alarms", err)
	_, err = ann.Status(ctx, ann.Endpoints()[0])
	a.done("ann requests the status", err)
	_, err = ann.Compact(ctx, 2)
	a.done("ann compacts", err)
	a.log("ann watches:")
	a.events(ann.Watch(ctx, "a/", clientv3.WithPrefix(), clientv3.WithRev(2)), 1)
	a.log("ann watches elsewhere:")
	a.end(ann.Watch(ctx, "b"))

	_, err = clientv3.New(clientv3.Config{Endpoints: cluster.ClientEndpoints(), Username: "ann", Password: "wrong",
		DialTimeout: 5 * time.Second})
	a.done("a wrong password", err)
	a.describe(ctx, root)
	_, err = root.UserChangePassword(ctx, "ann", "changed")
	a.done("change a password", err)
	_, err = root.UserRevokeRole(ctx, "ben", "writer")
	a.done("take a role away", err)
	a.to("ben puts")(ben.Put(ctx, "a/1", "w"))
	a.to("ann with the new password")(cluster.client(as("ann", "changed")).Get(ctx, "a/1"))
	_, err = root.RoleDelete(ctx, "writer")
	a.done("delete a role", err)
	_, err = root.UserDelete(ctx, "root")
	a.done("delete root", err)
	_, err = root.AuthDisable(ctx)
	a.done("disable", err)
	a.to("get without a user")(c.Get(ctx, "a/1"))
}

func (a *answers) authStatus(ctx context.Context, c *clientv3.Client) {
	a.t.Helper()
	status := must(c.AuthStatus(ctx))
	a.log("authentication is on: %t, revision %d", status.Enabled, status.AuthRevision)
}

func (a *answers) describe(ctx context.Context, root *clientv3.Client) {
	a.t.Helper()
	a.log("users %q, roles %q", must(root.UserList(ctx)).Users, must(root.RoleList(ctx)).Roles)
	a.log("roles of ben %q", must(root.UserGet(ctx, "ben")).Roles)
	for _, permission := range must(root.RoleGet(ctx, "writer")).Perm {
		a.log("writer: %s %q to %q", permission.PermType, permission.Key, permission.RangeEnd)
	}
	_, err := root.UserGet(ctx, "absent")
	a.done("an absent user", err)
	_, err = root.RoleGet(ctx, "absent")
	a.done("an absent role", err)
}
