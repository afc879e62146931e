// Command controlplane runs API servers of Kubernetes on a cluster of three members, and one of these tests:
//
//   - objects: while many custom resources are written, the leader is killed, the history is compacted, and all members
//     and an API server are restarted. Then lists, watches and all members must contain every acknowledged write.
//   - freeze: each member is frozen in turn. No request may fail, or take as long as a second.
//   - pods: a deployment grows, is replaced and deleted on simulated nodes, while members fail.
//   - migration: a control plane moves from etcd to Holdfast while pods are created, and then its pods to a second cluster.
//     No request may fail, and a cut-over may cause no relist. At the end it goes back to etcd, with a snapshot.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"
	"k8s.io/klog/v2"

	"holdfast/compat/k8s/harness"
)

const (
	members = 3
	// The names of the servers in the folder of the binaries.
	holdfastProgram, etcdProgram = "etcd", "etcd-original"
)

type controlPlane struct {
	folder   string
	binaries string
	started  time.Time

	credentials Credentials
	cluster     *harness.Cluster
	servers     []*APIServer
	clients     []dynamic.Interface
	metadata    []metadata.Interface
	kubectl     *Kubectl
}

func main() {
	test := flag.String("test", "objects", "the test: objects, freeze, pods or migration")
	binaries := flag.String("binaries", "", "the folder with kube-apiserver, kubectl and the server, called etcd. For pods, "+
		"also kube-controller-manager and kube-scheduler; for migration, also holdfastctl, etcdutl and, as etcd-original, etcd")
	count := flag.Int("count", 0, "number of objects or pods")
	limit := flag.Duration("limit", time.Hour, "time limit")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, *limit)
	defer cancel()
	folder, err := os.MkdirTemp("", "holdfast-kubernetes")
	if err == nil {
		err = logTo(filepath.Join(folder, "clients.log"))
	}
	if err == nil {
		err = run(ctx, *test, folder, *binaries, *count)
	}
	if err != nil {
		fmt.Printf("\nFAILED: %v\nData and logs are in %s\n", err, folder)
		os.Exit(1)
	}
	os.RemoveAll(folder)
}

// logTo writes the messages of Kubernetes' client libraries to a file. They report each failure that they retry.
func logTo(path string) error {
	log, err := os.Create(path)
	klog.LogToStderr(false)
	klog.SetOutput(log)
	return err
}

func run(ctx context.Context, test, folder, binaries string, count int) error {
	plane := &controlPlane{folder: folder, binaries: binaries, started: time.Now()}
	tests := map[string]struct {
		run     func(context.Context, int) error
		store   string
		servers int
	}{
		"objects":   {plane.runObjects, holdfastProgram, 2},
		"freeze":    {plane.runFreeze, holdfastProgram, 1},
		"pods":      {plane.runPods, holdfastProgram, 2},
		"migration": {plane.runMigration, etcdProgram, 3},
	}
	chosen, ok := tests[test]
	if !ok {
		return fmt.Errorf("unknown test: %s", test)
	}
	defer plane.stop()
	if err := plane.start(ctx, chosen.store, chosen.servers); err != nil {
		return err
	}
	return chosen.run(ctx, count)
}

func (p *controlPlane) report(format string, values ...any) {
	fmt.Printf("%4.0f s  %s\n", time.Since(p.started).Seconds(), fmt.Sprintf(format, values...))
}

func (p *controlPlane) start(ctx context.Context, store string, servers int) error {
	var err error
	if p.cluster, err = p.startStore("store", store, ""); err != nil {
		return err
	}
	if p.credentials, err = NewCredentials(p.folder); err != nil {
		return err
	}
	for i := range servers {
		binary, folder := filepath.Join(p.binaries, "kube-apiserver"), filepath.Join(p.folder, fmt.Sprintf("apiserver%d", i))
		server, err := NewAPIServer(binary, folder, p.credentials, p.cluster.ClientEndpoints())
		if err != nil {
			return err
		}
		p.servers = append(p.servers, server)
		p.clients = append(p.clients, dynamic.NewForConfigOrDie(server.Config))
		p.metadata = append(p.metadata, metadata.NewForConfigOrDie(server.Config))
		if err := server.Start(ctx); err != nil {
			return err
		}
	}
	p.kubectl = &Kubectl{binary: filepath.Join(p.binaries, "kubectl"), server: p.servers[0]}
	status, err := p.cluster.Root.Status(ctx, p.cluster.Endpoints[0])
	if err != nil {
		return err
	}
	p.report("%d members of version %s and %d API servers ready", members, status.Version, len(p.servers))
	return nil
}

// startStore starts an empty cluster, or an etcd with the data of a snapshot.
func (p *controlPlane) startStore(name, program, snapshot string) (*harness.Cluster, error) {
	cluster := harness.NewCluster(p.folder, name, "http", members)
	if snapshot != "" {
		if err := cluster.Restore(filepath.Join(p.binaries, "etcdutl"), snapshot); err != nil {
			return nil, err
		}
	}
	cluster.Start(filepath.Join(p.binaries, program), "--log-level", "warn")
	cluster.Root = harness.Must(connect(cluster.Endpoints))
	return cluster, harness.AwaitReady(nil, cluster.Members...)
}

func connect(endpoints []string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
}

func (p *controlPlane) stop() {
	for _, server := range p.servers {
		server.Stop()
	}
	if p.cluster != nil {
		p.cluster.Kill()
	}
}

func (p *controlPlane) runObjects(ctx context.Context, objects int) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	if err := p.kubectl.define(ctx); err != nil {
		return err
	}
	if err := p.kubectl.tryCommands(ctx); err != nil {
		return err
	}
	p.report("kubectl: create, apply with two owners, watch, patch, delete")

	workload := NewWorkload(p.clients[0], objects)
	mirrors := [2]*Mirror{NewMirror(ctx, p.metadata[0], widgets), NewMirror(ctx, p.metadata[1], widgets)}
	written := make(chan error, 1)
	began := time.Now()
	go func() { written <- workload.Run(ctx) }()
	for _, fault := range p.faults() {
		for workload.created.Load() < int64(float64(objects)*fault.at) {
			select {
			case err := <-written:
				return fmt.Errorf("workload ended early: %w", err)
			case <-time.After(10 * time.Millisecond):
			}
		}
		workload.ResetGap()
		if err := fault.run(ctx); err != nil {
			return fmt.Errorf("%s: %w", fault.what, err)
		}
		p.report("%6d objects: %s; longest time without an acknowledged write: %d ms",
			workload.created.Load(), fault.what, workload.ResetGap().Milliseconds())
	}
	workload.Stop()
	if err := <-written; err != nil {
		return err
	}
	p.report("%6d objects, %d writes, %.0f a second; retried errors: %v",
		objects, workload.writes, float64(workload.writes)/time.Since(began).Seconds(), workload.errors)
	return p.check(ctx, workload, mirrors)
}

func (p *controlPlane) check(ctx context.Context, workload *Workload, mirrors [2]*Mirror) error {
	listed, err := listVersions(ctx, p.metadata[0], widgets, 500)
	if err != nil {
		return err
	}
	if err := checkWorkload(ctx, workload, listed); err != nil {
		return err
	}
	p.report("list: contains all acknowledged writes with their resource versions")
	for i, mirror := range mirrors {
		cached, err := listVersions(ctx, p.metadata[i], widgets, 0)
		if err != nil {
			return err
		}
		if err := difference(listed, cached); err != nil {
			return fmt.Errorf("unpaged list of API server %d differs: %w", i, err)
		}
		if err := checkMirror(mirror, listed); err != nil {
			return fmt.Errorf("API server %d: %w", i, err)
		}
		events, lists, _ := mirror.Report()
		p.report("API server %d: watch delivered %d events in order, with %d complete lists, and matches the list",
			i, events, lists)
	}
	const rounds = 100
	if err := checkFreshness(ctx, p.clients[0], p.metadata[1], rounds); err != nil {
		return err
	}
	p.report("%d of %d writes through one API server immediately visible in the cached list of the other", rounds, rounds)
	counted, err := p.kubectl.count(ctx)
	if err != nil {
		return err
	}
	if counted != len(listed) {
		return fmt.Errorf("wrong number of objects in kubectl: %d instead of %d", counted, len(listed))
	}
	if err := checkReplicas(ctx, p.cluster.Root); err != nil {
		return err
	}
	p.report("kubectl: %d objects in pages; hashes of all members are equal", counted)
	fmt.Printf("\nPASSED: %d custom resources, no lost write, watches match the list\n", workload.objects)
	return nil
}
