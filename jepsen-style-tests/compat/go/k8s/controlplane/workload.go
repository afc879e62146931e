package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
)

const (
	writers    = 16
	namespaces = 20
	// Approximate size of each object, like a small pod.
	payloadBytes = 1000
	// Writes are retried for this long.
	writeTimeout = 60 * time.Second
	// The object that all writers increment.
	sharedNamespace, sharedName = "shared", "counter"
)

var widgets = schema.GroupVersionResource{Group: "compat.example.com", Version: "v1", Resource: "widgets"}

// Workload creates objects and updates a quarter of them, then all of them until it is stopped. Each object has one
// writer, so the API server must finally return the resource version of its last acknowledged write.
type Workload struct {
	client  dynamic.NamespaceableResourceInterface
	objects int
	created atomic.Int64
	stopped atomic.Bool
	// The last acknowledged resource version of each object.
	versions []string
	// Increments of the shared object: acknowledged ones, and those with an unknown outcome.
	increments, unknown atomic.Int64

	mutex      sync.Mutex
	writes     int
	errors     map[string]int
	lastAnswer time.Time
	longestGap time.Duration
}

func NewWorkload(client dynamic.Interface, objects int) *Workload {
	return &Workload{
		client:   client.Resource(widgets),
		objects:  objects,
		versions: make([]string, objects),
		errors:   map[string]int{},
	}
}

func key(i int) (namespace, name string) {
	return fmt.Sprintf("ns-%02d", i%namespaces), fmt.Sprintf("widget-%06d", i)
}

// allNamespaces returns all namespaces that the tests use.
func allNamespaces() []string {
	names := []string{manualNamespace, sharedNamespace, freshNamespace, migratedNamespace}
	for i := range namespaces {
		name, _ := key(i)
		names = append(names, name)
	}
	return names
}

func widget(namespace, name string, spec map[string]any) *unstructured.Unstructured {
	return &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": widgets.GroupVersion().String(),
		"kind":       "Widget",
		"metadata":   map[string]any{"namespace": namespace, "name": name},
		"spec":       spec,
	}}
}

// Stop ends the workload when all objects are created.
func (w *Workload) Stop() { w.stopped.Store(true) }

// Run returns after Stop, or with the first unexpected error.
func (w *Workload) Run(ctx context.Context) error {
	_, err := w.client.Namespace(sharedNamespace).Create(ctx, widget(sharedNamespace, sharedName,
		map[string]any{"count": int64(0)}), metav1.CreateOptions{})
	if err != nil {
		return err
	}
	w.ResetGap()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var running sync.WaitGroup
	for writer := range min(writers, w.objects) {
		running.Go(func() {
			if err := w.write(ctx, writer); err != nil {
				cancel(err)
			}
		})
	}
	running.Wait()
	return context.Cause(ctx)
}

// write creates the objects of one writer. Then it updates them, because the faults may take longer than the creation.
func (w *Workload) write(ctx context.Context, writer int) error {
	for i := writer; i < w.objects; i += writers {
		if err := w.writeObject(ctx, i); err != nil {
			return fmt.Errorf("object %d: %w", i, err)
		}
	}
	for value := int64(2); ; value++ {
		for i := writer; i < w.objects; i += writers {
			if w.stopped.Load() {
				return nil
			}
			version, err := w.update(ctx, i, w.versions[i], value)
			if err != nil {
				return fmt.Errorf("update %d of object %d: %w", value, i, err)
			}
			w.versions[i] = version
		}
	}
}

func (w *Workload) writeObject(ctx context.Context, i int) error {
	version, err := w.create(ctx, i)
	if err != nil {
		return err
	}
	w.created.Add(1)
	switch i % 8 {
	case 0:
		version, err = w.update(ctx, i, version, 1)
	case 4:
		version, err = w.apply(ctx, i)
	}
	if err != nil {
		return err
	}
	w.versions[i] = version
	if i%100 == 0 {
		return w.increment(ctx)
	}
	return nil
}

func (w *Workload) create(ctx context.Context, i int) (string, error) {
	namespace, name := key(i)
	object := widget(namespace, name, map[string]any{"count": int64(0), "payload": payload(i)})
	return w.retry(ctx, func(isRetry bool) (*unstructured.Unstructured, error) {
		created, err := w.client.Namespace(namespace).Create(ctx, object, metav1.CreateOptions{})
		if isRetry && apierrors.IsAlreadyExists(err) {
			return w.client.Namespace(namespace).Get(ctx, name, metav1.GetOptions{})
		}
		return created, err
	})
}

// update replaces the object if it still has the given version.
func (w *Workload) update(ctx context.Context, i int, version string, value int64) (string, error) {
	namespace, name := key(i)
	object := widget(namespace, name, map[string]any{"count": value, "payload": payload(i)})
	object.SetResourceVersion(version)
	return w.retry(ctx, func(isRetry bool) (*unstructured.Unstructured, error) {
		updated, err := w.client.Namespace(namespace).Update(ctx, object, metav1.UpdateOptions{})
		if !isRetry || !apierrors.IsConflict(err) {
			return updated, err
		}
		// The first attempt may have been applied before its answer was lost.
		current, err := w.client.Namespace(namespace).Get(ctx, name, metav1.GetOptions{})
		if err == nil && count(current) != value {
			return nil, &unexpected{fmt.Errorf("conflict without a change of the object: %v", current.Object["spec"])}
		}
		return current, err
	})
}

// apply sets one field by server-side apply.
func (w *Workload) apply(ctx context.Context, i int) (string, error) {
	namespace, name := key(i)
	object := widget(namespace, name, map[string]any{"replicas": int64(3)})
	return w.retry(ctx, func(bool) (*unstructured.Unstructured, error) {
		applied, err := w.client.Namespace(namespace).Apply(ctx, name, object, metav1.ApplyOptions{FieldManager: "scaler"})
		if err == nil && count(applied) != 0 {
			return nil, &unexpected{fmt.Errorf("apply changed another field: %v", applied.Object["spec"])}
		}
		return applied, err
	})
}

// increment adds one to the object that all writers share, and retries after conflicts.
func (w *Workload) increment(ctx context.Context) error {
	object := w.client.Namespace(sharedNamespace)
	_, err := w.retry(ctx, func(bool) (*unstructured.Unstructured, error) {
		for {
			current, err := object.Get(ctx, sharedName, metav1.GetOptions{})
			if err != nil {
				return nil, err
			}
			current.Object["spec"] = map[string]any{"count": count(current) + 1}
			updated, err := object.Update(ctx, current, metav1.UpdateOptions{})
			if apierrors.IsConflict(err) {
				continue
			}
			if err == nil {
				w.increments.Add(1)
			} else {
				w.unknown.Add(1)
			}
			return updated, err
		}
	})
	return err
}

// unexpected is an error that is not retried: the answer was wrong.
type unexpected struct{ error }

// retry retries a write while members fail. It returns the resource version of the answer.
func (w *Workload) retry(ctx context.Context, write func(isRetry bool) (*unstructured.Unstructured, error)) (
	string, error) {
	deadline := time.Now().Add(writeTimeout)
	for isRetry := false; ; isRetry = true {
		object, err := write(isRetry)
		if err == nil {
			w.recordAnswer()
			return object.GetResourceVersion(), nil
		}
		var wrong *unexpected
		isRejected := apierrors.IsAlreadyExists(err) || apierrors.IsConflict(err) || apierrors.IsNotFound(err) ||
			apierrors.IsInvalid(err) || apierrors.IsBadRequest(err) || apierrors.IsForbidden(err)
		if errors.As(err, &wrong) || isRejected || ctx.Err() != nil || time.Now().After(deadline) {
			return "", err
		}
		w.recordError(err)
		time.Sleep(50 * time.Millisecond)
	}
}

func (w *Workload) recordAnswer() {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.writes++
	now := time.Now()
	w.longestGap = max(w.longestGap, now.Sub(w.lastAnswer))
	w.lastAnswer = now
}

func (w *Workload) recordError(err error) {
	// The end of the text, without addresses and names.
	text := err.Error()
	if at := strings.LastIndex(text, "etcdserver:"); at >= 0 {
		text = text[at:]
	}
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.errors[text]++
}

// ResetGap returns the longest time without an acknowledged write since the last call.
func (w *Workload) ResetGap() time.Duration {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	now := time.Now()
	gap := max(w.longestGap, now.Sub(w.lastAnswer))
	w.longestGap, w.lastAnswer = 0, now
	return gap
}

func count(object *unstructured.Unstructured) int64 {
	count, _, _ := unstructured.NestedInt64(object.Object, "spec", "count")
	return count
}

func payload(i int) string {
	return strings.Repeat(fmt.Sprintf("%08d", i), payloadBytes/8)
}
