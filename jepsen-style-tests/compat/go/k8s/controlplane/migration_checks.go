package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	// Time for two compactions of the API servers, or for the expiry of an event.
	cleanupTimeout = 3 * time.Minute
	// Counts the lists with which an API server fills a watch cache.
	cacheLists = "apiserver_watch_cache_initializations_total"
)

// Series of an API server that must not grow. They include the requests of controllers and nodes, and its own.
var disturbances = regexp.MustCompile(`^(` + cacheLists +
	`|apiserver_terminated_watchers_total|etcd_request_errors_total|apiserver_request_total\{code="(429|5..)")`)

var listErrors = regexp.MustCompile(`^etcd_request_errors_total\{(group=".*"),operation="list",(resource=".*")\}$`)

// failedCacheChecks takes a series of listErrors, and returns the series of the failed cache checks of its resource.
// These count as list errors too, but disturb no client. After five minutes, an API server compares each cache with a
// list at the cache's revision. This test compacts every 30 s, so for an idle resource that revision is often gone.
func failedCacheChecks(series string) string {
	return listErrors.ReplaceAllString(series, `apiserver_storage_consistency_checks_total{$1,$2,status="error"}`)
}

// checkMetrics checks that an API server has not been disturbed since its start.
func (m *migration) checkMetrics(ctx context.Context, server int) error {
	metrics, err := m.servers[server].Metrics(ctx)
	if err != nil {
		return err
	}
	var grown []string
	hasCacheLists := false
	growthOf := func(series string) float64 { return metrics[series] - m.baselines[server][series] }
	for series := range metrics {
		hasCacheLists = hasCacheLists || strings.HasPrefix(series, cacheLists)
		growth := growthOf(series)
		if listErrors.MatchString(series) {
			growth -= growthOf(failedCacheChecks(series))
		}
		if growth > 0 && disturbances.MatchString(series) {
			grown = append(grown, fmt.Sprintf("%s +%.0f", series, growth))
		}
	}
	if !hasCacheLists {
		return fmt.Errorf("metric missing: %s", cacheLists)
	}
	if len(grown) > 0 {
		return fmt.Errorf("failed requests or relists in API server %d:\n%s", server, strings.Join(grown, "\n"))
	}
	return nil
}

// checkWidgets creates an object through an API server. Then its list and its mirror must have all objects, each with
// the resource version of its last write.
func (m *migration) checkWidgets(ctx context.Context, server int) error {
	object := widget(migratedNamespace, fmt.Sprintf("widget-%d", len(m.versions)), map[string]any{})
	objects := m.clients[server].Resource(widgets).Namespace(migratedNamespace)
	created, err := objects.Create(ctx, object, metav1.CreateOptions{})
	if err != nil {
		return err
	}
	name, version := identify(created)
	m.versions[name] = version
	listed, err := listVersions(ctx, m.metadata[server], widgets, 500)
	if err != nil {
		return err
	}
	return errors.Join(difference(m.versions, listed), checkMirror(m.widgetMirrors[server], m.versions))
}

// countLists waits until each mirror has received a new event, and returns how often they have listed their objects.
func (m *migration) countLists(ctx context.Context) (total int, err error) {
	for i, mirror := range m.podMirrors {
		before, _, _ := mirror.Report()
		err := eventually(ctx, watchTimeout, func() error {
			if events, _, problem := mirror.Report(); events > before {
				return problem
			}
			return errors.New("no events of pods")
		})
		if err = errors.Join(err, m.checkWidgets(ctx, i)); err != nil {
			return 0, fmt.Errorf("API server %d: %w", i, err)
		}
	}
	for _, mirror := range slices.Concat(m.widgetMirrors, m.podMirrors) {
		_, lists, _ := mirror.Report()
		total += lists
	}
	return total, nil
}

// checkUndisturbed takes the result of countLists before the cut-over.
func (m *migration) checkUndisturbed(ctx context.Context, listsBefore int) error {
	lists, err := m.countLists(ctx)
	if err != nil {
		return err
	}
	if lists != listsBefore {
		return fmt.Errorf("mirrors have listed their objects again: %d times", lists-listsBefore)
	}
	for i := range m.servers {
		if err := m.checkMetrics(ctx, i); err != nil {
			return err
		}
	}
	m.report("no failed request, no relist of a watch cache or a mirror; all objects have their resource versions")
	return nil
}

// checkPods waits until all pods run, which needs the scheduler, and until all mirrors have them.
func (m *migration) checkPods(ctx context.Context) error {
	return eventually(ctx, podsTimeout, func() error {
		listed, err := listVersions(ctx, m.metadata[0], podResource, 500)
		if err != nil {
			return err
		}
		running, err := m.kubelets.Running()
		if running != len(listed) || running < len(m.servers)*podsPerCreator {
			return errors.Join(err, fmt.Errorf("wrong number of running pods: %d of %d", running, len(listed)))
		}
		for _, mirror := range m.podMirrors {
			err = errors.Join(err, difference(listed, mirror.Versions()))
		}
		return err
	})
}

// waitForCompaction waits until the API servers have compacted the present revision of the first store, in all stores.
func (m *migration) waitForCompaction(ctx context.Context, stores ...store) error {
	current, err := stores[0].Root.Get(ctx, podKeys)
	if err != nil {
		return err
	}
	revision := current.Header.Revision
	for _, store := range stores {
		err := eventually(ctx, cleanupTimeout, func() error {
			_, err := store.Root.Get(ctx, podKeys, clientv3.WithRev(revision))
			if errors.Is(err, rpctypes.ErrCompacted) {
				return nil
			}
			return errors.Join(fmt.Errorf("revision not compacted: %d at %s", revision, store.Endpoints), err)
		})
		if err != nil {
			return err
		}
	}
	m.report("the API servers have compacted revision %d", revision)
	return nil
}

// compareAtCutover compares both stores at the last revision that the source has decided.
func (m *migration) compareAtCutover(ctx context.Context, source, target store, prefix string) error {
	output, err := m.ctlCommand(ctx, target, "migrate", "status", "-w", "json").Output()
	var status struct {
		Revision int64 `json:"cutover_revision"`
	}
	if err = errors.Join(err, json.Unmarshal(output, &status)); err != nil || status.Revision == 0 {
		return errors.Join(fmt.Errorf("no revision of the cut-over in the status: %s", output), err)
	}
	return compareKeys(ctx, source, target, prefix, status.Revision)
}

// compareKeys compares the keys below a prefix, without their values, at a revision. 0: at that of the source.
func compareKeys(ctx context.Context, source, target store, prefix string, revision int64) error {
	var keys [2]map[string]string
	for i, store := range []store{source, target} {
		found, err := store.Root.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithRev(revision))
		if err != nil {
			return err
		}
		keys[i] = map[string]string{}
		for _, key := range found.Kvs {
			keys[i][string(key.Key)] = fmt.Sprint(key.CreateRevision, key.ModRevision, key.Version)
		}
		revision = cmp.Or(revision, found.Header.Revision)
	}
	return difference(keys[0], keys[1])
}

// checkLeasesExpire waits until the leases of the fenced source are gone from the target. No client renews them.
func checkLeasesExpire(ctx context.Context, source, target store) error {
	moved, err := source.Root.Leases(ctx)
	if err != nil || len(moved.Leases) == 0 {
		return errors.Join(errors.New("no leases found at the source"), err)
	}
	return eventually(ctx, cleanupTimeout, func() error {
		present, err := target.Root.Leases(ctx)
		if err != nil {
			return err
		}
		for _, lease := range present.Leases {
			if slices.Contains(moved.Leases, lease) {
				return fmt.Errorf("moved lease does not expire: %x", lease.ID)
			}
		}
		return nil
	})
}
