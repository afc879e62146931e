package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"k8s.io/client-go/rest"

	"holdfast/compat/k8s/harness"
)

const (
	migratedNamespace = "migrated"
	podKeys           = "/registry/pods/"
)

// store is a cluster with a client.
type store = *harness.Cluster

// migration follows docs/operate/kubernetes.md and docs/operate/scaling.md.
type migration struct {
	*controlPlane
	kubelets *Kubelets
	creators *PodCreators
	// The resource version that the last write to each custom resource has returned.
	versions map[string]string
	// One for each API server.
	widgetMirrors, podMirrors []*Mirror
	// The metrics of each API server after its last start.
	baselines []map[string]float64
}

func (p *controlPlane) runMigration(ctx context.Context, objects int) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	err := (&migration{controlPlane: p}).run(ctx, objects, fail)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (m *migration) run(ctx context.Context, objects int, fail func(error)) error {
	if err := m.fill(ctx, objects); err != nil {
		return err
	}
	stopControllers, err := m.startClients(ctx, fail)
	defer stopControllers()
	if err != nil {
		return err
	}
	first, err := m.startStore("first", holdfastProgram, "")
	if err != nil {
		return err
	}
	defer first.Kill()
	if err := m.moveIn(ctx, m.cluster, first); err != nil {
		return fmt.Errorf("move from etcd: %w", err)
	}
	second, err := m.startStore("second", holdfastProgram, "")
	if err != nil {
		return err
	}
	defer second.Kill()
	if err := m.splitOffPods(ctx, first, second); err != nil {
		return fmt.Errorf("move of the pods: %w", err)
	}
	m.creators.Stop()
	if err := m.checkPods(ctx); err != nil {
		return err
	}
	stopControllers()
	if err := m.goBack(ctx, first); err != nil {
		return fmt.Errorf("way back: %w", err)
	}
	requests, _ := m.creators.Report()
	fmt.Printf("\nPASSED: %d objects moved with their resource versions; %d requests, none failed; no relist\n",
		objects, requests)
	return nil
}

// fill creates the custom resources.
func (m *migration) fill(ctx context.Context, objects int) (err error) {
	if err := m.kubectl.define(ctx); err != nil {
		return err
	}
	workload := NewWorkload(m.clients[0], objects)
	workload.Stop()
	if err := workload.Run(ctx); err != nil {
		return err
	}
	if m.versions, err = listVersions(ctx, m.metadata[0], widgets, 500); err != nil {
		return err
	}
	m.report("%d objects created on etcd", objects)
	return checkWorkload(ctx, workload, m.versions)
}

// startClients starts nodes and controllers behind a balancer, and mirrors and a creator of pods on each API server.
func (m *migration) startClients(ctx context.Context, fail func(error)) (stopControllers func(), err error) {
	stopControllers = func() {}
	config := rest.CopyConfig(m.servers[0].Config)
	config.Host = startBalancer(m.servers)
	if m.kubelets, err = StartKubelets(ctx, config, simulatedNodes); err != nil {
		return stopControllers, err
	}
	if stopControllers, err = m.startControllers("--master", config.Host); err != nil {
		return stopControllers, err
	}
	_, err = m.kubectl.Run(ctx, "", "wait", "--for=create", "--timeout=5m", "-n", migratedNamespace, "sa/default")
	if err != nil {
		return stopControllers, err
	}
	m.baselines = make([]map[string]float64, len(m.servers))
	for i, server := range m.servers {
		if err := server.WaitForCache(ctx); err != nil {
			return stopControllers, err
		}
		if m.baselines[i], err = server.Metrics(ctx); err != nil {
			return stopControllers, err
		}
		m.widgetMirrors = append(m.widgetMirrors, NewMirror(ctx, m.metadata[i], widgets))
		m.podMirrors = append(m.podMirrors, NewMirror(ctx, m.metadata[i], podResource))
	}
	m.creators = StartPodCreators(ctx, m.servers, fail)
	return stopControllers, nil
}

func (m *migration) moveIn(ctx context.Context, etcd, holdfast store) error {
	redirect := func(server *APIServer) { server.Storage = holdfast.ClientEndpoints() }
	return m.move(ctx, etcd, holdfast, "", redirect, func() error {
		if err := checkLeasesExpire(ctx, etcd, holdfast); err != nil {
			return err
		}
		etcd.Kill()
		m.report("the moved leases of events have expired; etcd stopped")
		return nil
	})
}

func (m *migration) splitOffPods(ctx context.Context, first, second store) error {
	redirect := func(server *APIServer) { server.Overrides = "/pods#" + strings.Join(second.ClientEndpoints(), ";") }
	return m.move(ctx, first, second, podKeys, redirect, func() error {
		return errors.Join(
			m.ctl(ctx, first, "switch", "on", "prefix-writes", "--prefix", podKeys),
			m.ctl(ctx, first, "del", "--prefix", podKeys),
			m.ctl(ctx, first, "switch", "off", "prefix-writes", "--prefix", podKeys, "--reason", "moved"))
	})
}

// move moves the keys below a prefix. redirect changes the flags of an API server, and retire takes the keys away from
// the source after the cut-over.
func (m *migration) move(ctx context.Context, source, target store, prefix string, redirect func(*APIServer),
	retire func() error) error {
	from := []string{"--from", strings.Join(source.Endpoints, ",")}
	if prefix != "" {
		from = append(from, "--prefix", prefix)
	}
	for _, command := range []string{"check", "start"} {
		if err := m.ctl(ctx, target, append([]string{"migrate", command}, from...)...); err != nil {
			return err
		}
	}
	for i := range m.servers {
		redirect(m.servers[i])
		if err := m.restart(ctx, i); err != nil {
			return err
		}
	}
	lists, err := m.countLists(ctx)
	if err != nil {
		return err
	}
	for _, step := range []func() error{
		func() error { return m.waitForCompaction(ctx, source, target) },
		func() error { return m.ctl(ctx, target, "migrate", "verify") },
		// Without --yes: the signs of clients at the source must be gone.
		func() error { return m.ctl(ctx, target, "migrate", "cutover") },
		func() error { return m.compareAtCutover(ctx, source, target, prefix) },
		retire,
		func() error { return m.ctl(ctx, target, "migrate", "finish") },
		func() error { return m.waitForCompaction(ctx, target) },
		func() error { return checkReplicas(ctx, target.Root) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return m.checkUndisturbed(ctx, lists)
}

// restart checks the metrics of an API server, which a restart resets, and restarts it.
func (m *migration) restart(ctx context.Context, i int) (err error) {
	if err := m.checkMetrics(ctx, i); err != nil {
		return err
	}
	if err := m.servers[i].Restart(ctx); err != nil {
		return err
	}
	m.report("API server %d restarted with the new endpoints", i)
	m.baselines[i], err = m.servers[i].Metrics(ctx)
	return err
}

// goBack returns to etcd with a snapshot. The mirror of the first API server must go on seeing each change.
func (m *migration) goBack(ctx context.Context, holdfast store) error {
	for _, server := range m.servers {
		server.Stop()
	}
	snapshot := filepath.Join(m.folder, "snapshot.db")
	if err := save(ctx, holdfast.Endpoints[0], snapshot); err != nil {
		return err
	}
	etcd, err := m.startStore("back", etcdProgram, snapshot)
	if err != nil {
		return err
	}
	defer etcd.Kill()
	if err := compareKeys(ctx, etcd, holdfast, "", 0); err != nil {
		return err
	}
	holdfast.Kill()
	m.servers[0].Storage = etcd.Endpoints
	if err := m.servers[0].Restart(ctx); err != nil {
		return err
	}
	if err := m.checkWidgets(ctx, 0); err != nil {
		return err
	}
	m.report("back on etcd, with a snapshot: all objects have their resource versions")
	return nil
}

func (m *migration) ctlCommand(ctx context.Context, cluster store, arguments ...string) *exec.Cmd {
	command := exec.CommandContext(ctx, filepath.Join(m.binaries, "holdfastctl"), arguments...)
	command.Env = append(os.Environ(), "HOLDFASTCTL_ENDPOINTS="+strings.Join(cluster.Endpoints, ","))
	return command
}

// ctl runs holdfastctl, and reports how long the requests for pods took meanwhile.
func (m *migration) ctl(ctx context.Context, cluster store, arguments ...string) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	name, began := strings.Join(arguments[:2], " "), time.Now()
	m.creators.Report()
	if output, err := m.ctlCommand(ctx, cluster, arguments...).CombinedOutput(); err != nil {
		return fmt.Errorf("holdfastctl %s: %w: %s", name, err, output)
	}
	took := time.Since(began)
	// For the requests that are still in flight.
	time.Sleep(time.Second)
	_, slowest := m.creators.Report()
	m.report("holdfastctl %s: %.1f s; slowest request meanwhile: %d ms", name, took.Seconds(), slowest.Milliseconds())
	return nil
}

// save writes a snapshot of one member to a file, as `etcdctl snapshot save` does.
func save(ctx context.Context, endpoint, path string) error {
	client, err := connect([]string{endpoint})
	if err != nil {
		return err
	}
	defer client.Close()
	// A member may be behind the others. It answers this read when it has all writes.
	if _, err := client.Get(ctx, "ready"); err != nil {
		return err
	}
	snapshot, err := client.Snapshot(ctx)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = io.Copy(file, snapshot)
	return err
}
