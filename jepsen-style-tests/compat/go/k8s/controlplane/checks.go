package main

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"
)

// Time for a watch to deliver the last events.
const watchTimeout = 60 * time.Second

const freshNamespace = "fresh"

// listVersions returns the resource version of each object. It lists them in pages of one revision, or at once if the
// limit is 0.
func listVersions(ctx context.Context, client metadata.Interface, resource schema.GroupVersionResource, limit int64) (
	map[string]string, error) {
	versions := map[string]string{}
	options := metav1.ListOptions{Limit: limit}
	for {
		page, err := client.Resource(resource).List(ctx, options)
		if err != nil {
			return nil, err
		}
		for i := range page.Items {
			name, version := identify(&page.Items[i])
			versions[name] = version
		}
		if page.Continue == "" {
			return versions, nil
		}
		options.Continue = page.Continue
	}
}

// difference describes the first differences between two sets of resource versions.
func difference(expected, found map[string]string) error {
	var differ []string
	for name, version := range expected {
		if found[name] != version {
			differ = append(differ, fmt.Sprintf("%s is %q instead of %q", name, found[name], version))
		}
	}
	for name := range found {
		if _, ok := expected[name]; !ok {
			differ = append(differ, name+" should not exist")
		}
	}
	if len(differ) == 0 {
		return nil
	}
	return fmt.Errorf("%d differences: %v", len(differ), differ[:min(3, len(differ))])
}

// checkWorkload compares the acknowledged writes with a list from the API server.
func checkWorkload(ctx context.Context, workload *Workload, found map[string]string) error {
	expected := map[string]string{}
	for i, version := range workload.versions {
		namespace, name := key(i)
		expected[namespace+"/"+name] = version
	}
	shared := sharedNamespace + "/" + sharedName
	expected[shared] = found[shared]
	if err := difference(expected, found); err != nil {
		return fmt.Errorf("acknowledged writes differ from the list: %w", err)
	}
	counter, err := workload.client.Namespace(sharedNamespace).Get(ctx, sharedName, metav1.GetOptions{})
	if err != nil {
		return err
	}
	least, unknown := workload.increments.Load(), workload.unknown.Load()
	if total := count(counter); total < least || total > least+unknown {
		return fmt.Errorf("wrong shared counter: %d after %d increments and %d with unknown outcome", total, least, unknown)
	}
	return nil
}

// eventually repeats a check until it succeeds, and returns its last error after the timeout.
func eventually(ctx context.Context, timeout time.Duration, check func() error) error {
	for deadline := time.Now().Add(timeout); ; time.Sleep(500 * time.Millisecond) {
		err := check()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

// checkMirror waits until the state that results from the events of a watch equals the list.
func checkMirror(mirror *Mirror, listed map[string]string) error {
	var err error
	for deadline := time.Now().Add(watchTimeout); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		if _, _, problem := mirror.Report(); problem != nil {
			return problem
		}
		if err = difference(listed, mirror.Versions()); err == nil {
			return nil
		}
	}
	return fmt.Errorf("events of the watch differ from the list: %w", err)
}

// checkFreshness writes through one API server and lists through the other, whose cache must contain the write.
func checkFreshness(ctx context.Context, writer dynamic.Interface, reader metadata.Interface, rounds int) error {
	object := widget(freshNamespace, "one", map[string]any{"count": int64(0)})
	object, err := writer.Resource(widgets).Namespace(freshNamespace).Create(ctx, object, metav1.CreateOptions{})
	for round := 1; err == nil && round <= rounds; round++ {
		object.Object["spec"] = map[string]any{"count": int64(round)}
		object, err = writer.Resource(widgets).Namespace(freshNamespace).Update(ctx, object, metav1.UpdateOptions{})
		if err != nil {
			break
		}
		list, listErr := reader.Resource(widgets).Namespace(freshNamespace).List(ctx, metav1.ListOptions{})
		if listErr != nil {
			return listErr
		}
		if len(list.Items) != 1 || list.Items[0].ResourceVersion != object.GetResourceVersion() {
			return fmt.Errorf("stale list: write %d with version %s is missing on the other API server: %v",
				round, object.GetResourceVersion(), list.Items)
		}
	}
	if err != nil {
		return err
	}
	return writer.Resource(widgets).Namespace(freshNamespace).Delete(ctx, "one", metav1.DeleteOptions{})
}

// checkReplicas compares the hash of all keys and revisions on all members. It repeats the comparison, because a
// compaction may be in progress.
func checkReplicas(ctx context.Context, client *clientv3.Client) error {
	for deadline := time.Now().Add(watchTimeout); ; time.Sleep(200 * time.Millisecond) {
		hashes, err := memberHashes(ctx, client)
		if err == nil && len(hashes) == 1 {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("hashes of the members differ: %v, error: %v", hashes, err)
		}
	}
}

// memberHashes groups the members by their hash at the current revision.
func memberHashes(ctx context.Context, client *clientv3.Client) (map[uint32][]string, error) {
	current, err := client.Get(ctx, "revision")
	if err != nil {
		return nil, err
	}
	hashes := map[uint32][]string{}
	for _, endpoint := range client.Endpoints() {
		answer, err := client.HashKV(ctx, endpoint, current.Header.Revision)
		if err != nil {
			return nil, err
		}
		hashes[answer.Hash] = append(hashes[answer.Hash], endpoint)
	}
	return hashes, nil
}
