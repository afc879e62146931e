package main

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"sync"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/tools/cache"
)

// Mirror follows all objects of a resource by a watch, like a controller, and stores their resource versions.
type Mirror struct {
	mutex    sync.Mutex
	versions map[string]string
	events   int
	lists    int
	problem  error
}

// NewMirror starts a mirror of one API server's objects. It runs until the context is canceled.
func NewMirror(ctx context.Context, client metadata.Interface, resource schema.GroupVersionResource) *Mirror {
	mirror := &Mirror{versions: map[string]string{}}
	objects := client.Resource(resource)
	source := &cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, options metav1.ListOptions) (runtime.Object, error) {
			return objects.List(ctx, options)
		},
		WatchFuncWithContext: func(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
			return objects.Watch(ctx, options)
		},
	}
	// The default pause grows to a minute while the API server is down.
	options := cache.ReflectorOptions{Name: "mirror", Backoff: &wait.Backoff{Duration: time.Second}}
	reflector := cache.NewReflectorWithOptions(cache.ToListWatcherWithWatchListSemantics(source, client),
		&metav1.PartialObjectMetadata{}, mirror, options)
	go reflector.RunWithContext(ctx)
	return mirror
}

// Versions returns the resource version of each object, by namespace and name.
func (m *Mirror) Versions() map[string]string {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	return maps.Clone(m.versions)
}

// Report returns the number of events and of complete lists, and any error in the order of events.
func (m *Mirror) Report() (events, lists int, problem error) {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	return m.events, m.lists, m.problem
}

// Methods of cache.ReflectorStore.

func (m *Mirror) Add(object any) error { return m.Update(object) }

func (m *Mirror) Update(object any) error {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.events++
	name, version := identify(object)
	before, _ := strconv.ParseUint(m.versions[name], 10, 64)
	if now, err := strconv.ParseUint(version, 10, 64); err != nil || now <= before {
		m.problem = fmt.Errorf("events out of order: %s has version %s after %d", name, version, before)
	}
	m.versions[name] = version
	return nil
}

func (m *Mirror) Delete(object any) error {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.events++
	name, _ := identify(object)
	delete(m.versions, name)
	return nil
}

func (m *Mirror) Replace(objects []any, _ string) error {
	m.mutex.Lock()
	defer m.mutex.Unlock()
	m.lists++
	clear(m.versions)
	for _, object := range objects {
		name, version := identify(object)
		m.versions[name] = version
	}
	return nil
}

func (m *Mirror) Resync() error { return nil }

func identify(object any) (name, version string) {
	metadata := object.(metav1.Object)
	return metadata.GetNamespace() + "/" + metadata.GetName(), metadata.GetResourceVersion()
}
