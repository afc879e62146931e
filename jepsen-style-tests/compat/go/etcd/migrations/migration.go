package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	. "holdfast/compat/etcd/harness"
	. "holdfast/compat/etcd/history"
)

// migration is the two clusters, and the operator who moves from one to the other.
type migration struct {
	etcd, holdfast *Cluster
	ca             *Authority
	root, app      *tls.Config
	// Names no user, so its client needs a password.
	anonymous *tls.Config
	// Of each command, and of the wait for a phase.
	timeout time.Duration
}

// newMigration starts both clusters with these flags, and turns on etcd's authentication.
func newMigration(timeout time.Duration, flags ...string) *migration {
	ca := NewAuthority(*folder)
	m := &migration{ca: ca, root: ca.Client("root"), app: ca.Client("app"), anonymous: ca.Client("anonymous")}
	m.timeout, flags = timeout, append(flags, ca.ServerFlags()...)
	m.etcd = NewCluster(*folder, "etcd", "https", 3)
	m.etcd.Start(*etcdProgram, append(flags, "--quota-backend-bytes", fmt.Sprint(8<<30))...)
	m.holdfast = NewCluster(*folder, "holdfast", "https", 3)
	m.holdfast.StartHoldfast(*binFolder, flags...)
	for _, c := range []*Cluster{m.etcd, m.holdfast} {
		c.Root = connect(c.Endpoints, m.root, "").Client
		c.Leader()
	}
	ctx, cancel := context.WithTimeout(context.Background(), StepTimeout)
	defer cancel()
	for _, name := range []string{"root", "app"} {
		Must(m.etcd.Root.RoleAdd(ctx, name))
		m.addUser(name, name)
	}
	end, readWrite := clientv3.GetPrefixRangeEnd(AppPrefix), clientv3.PermissionType(clientv3.PermReadWrite)
	Must(m.etcd.Root.RoleGrantPermission(ctx, "app", AppPrefix, end, readWrite))
	Must(m.etcd.Root.AuthEnable(ctx))
	return m
}

func (m *migration) addUser(name, role string) {
	Retry("a new user", func(ctx context.Context) (any, error) {
		if _, err := m.etcd.Root.UserAdd(ctx, name, name); err != nil && !errors.Is(err, rpctypes.ErrUserAlreadyExist) {
			return nil, err
		}
		return m.etcd.Root.UserGrantRole(ctx, name, role)
	})
}

// connectApp returns a client of the user "app": with a password for even numbers, or else with its certificate.
func (m *migration) connectApp(target *Cluster, number int) *client {
	if number%2 == 0 {
		return connect(target.Endpoints, m.anonymous, "app")
	}
	return connect(target.Endpoints, m.app, "")
}

// inParallel calls a function with each number below count.
func inParallel(count, workers int, call func(number int)) {
	var running sync.WaitGroup
	for worker := range workers {
		running.Go(func() {
			for number := worker; number < count; number += workers {
				call(number)
			}
		})
	}
	running.Wait()
}

// fill writes random values to etcd, outside of AppPrefix. The first keys get one of the leases each.
func (m *migration) fill(megabytes int, leases []clientv3.LeaseID) {
	const keysPerTxn = 50
	inParallel(megabytes*1e6 / *valueBytes / keysPerTxn, 8, func(txn int) {
		var puts []clientv3.Op
		for number := txn * keysPerTxn; len(puts) < keysPerTxn; number++ {
			value, lease := make([]byte, *valueBytes), clientv3.NoLease
			rand.Read(value)
			if number < len(leases) {
				lease = leases[number]
			}
			key := fmt.Sprintf("data/%09d", number)
			puts = append(puts, clientv3.OpPut(key, string(value), clientv3.WithLease(lease)))
		}
		Retry("a write", func(ctx context.Context) (any, error) { return m.etcd.Root.Txn(ctx).Then(puts...).Commit() })
	})
}

// migrate runs `holdfastctl migrate`, and returns its standard output.
func (m *migration) migrate(args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(context.Background(), m.timeout)
	defer cancel()
	command := exec.CommandContext(ctx, filepath.Join(*binFolder, "holdfastctl"), slices.Concat([]string{
		"--endpoints", strings.Join(m.holdfast.Endpoints, ","), "--cacert", m.ca.Path("authority.pem"),
		"--cert", m.ca.Path("root.pem"), "--key", m.ca.Path("root.key"), "migrate"}, args)...)
	command.Stderr = os.Stderr
	output, err := command.Output()
	if ctx.Err() != nil {
		log.Fatalf("timeout: migrate %s", args[0])
	} else if args[0] != "status" {
		log.Printf("migrate %s: error %v\n%s", args[0], err, output)
	}
	return output, err
}

// start returns when the copy has begun. Holdfast logs in as root, with a password or with the certificate.
func (m *migration) start(hasPassword bool, flags ...string) {
	certificate := "root"
	if hasPassword {
		certificate, flags = "anonymous", append(flags, "--from-user", "root:root")
	}
	Retry("the start", func(context.Context) ([]byte, error) {
		return m.migrate(append([]string{"start", "--no-wait", "--from", strings.Join(m.etcd.Endpoints, ","),
			"--from-cacert", m.ca.Path("authority.pem"), "--from-cert", m.ca.Path(certificate + ".pem"),
			"--from-key", m.ca.Path(certificate + ".key")}, flags...)...)
	})
}

type migrationStatus struct {
	Phase      string
	Comparison any
	Progress   struct{ Copy struct{ Step string } }
}

// await returns the first status that is accepted. It ends the program if the migration has failed.
func (m *migration) await(interval time.Duration, accept func(migrationStatus) bool) migrationStatus {
	for deadline := Now() + m.timeout; ; time.Sleep(interval) {
		var status migrationStatus
		// Its exit code also reports problems that pass.
		output, _ := m.migrate("status", "-w", "json")
		if json.Unmarshal(output, &status) == nil && status.Phase != "failed" && accept(status) {
			return status
		} else if status.Phase == "failed" || Now() > deadline {
			log.Fatalf("the migration does not advance: %s", output)
		}
	}
}

func (m *migration) awaitPhase(phases ...string) string {
	phase := m.await(2*PollInterval, func(s migrationStatus) bool { return slices.Contains(phases, s.Phase) }).Phase
	log.Println("phase", phase)
	return phase
}
