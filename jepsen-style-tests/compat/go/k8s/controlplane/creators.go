package main

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

const (
	creationInterval = 300 * time.Millisecond
	// Each creator deletes its oldest pod when it has more.
	podsPerCreator = 30
)

var podResource = corev1.SchemeGroupVersion.WithResource("pods")

// PodCreators create, list and delete pods, each through one API server, and check that it is ready. A request may fail
// only if it overlaps with a restart of its own API server.
type PodCreators struct {
	stopped chan struct{}
	running sync.WaitGroup

	mutex    sync.Mutex
	requests int
	slowest  time.Duration
}

// StartPodCreators calls fail for a request that must not fail, and for a wrong answer.
func StartPodCreators(ctx context.Context, servers []*APIServer, fail func(error)) *PodCreators {
	creators := &PodCreators{stopped: make(chan struct{})}
	for i, server := range servers {
		creators.running.Go(func() {
			if err := creators.run(ctx, server, fmt.Sprintf("creator%d", i)); err != nil {
				fail(fmt.Errorf("request to API server %d: %w", i, err))
			}
		})
	}
	return creators
}

func (c *PodCreators) run(ctx context.Context, server *APIServer, creator string) error {
	config := rest.CopyConfig(server.Config)
	config.Wrap(func(inner http.RoundTripper) http.RoundTripper { return &strictTransport{inner, c} })
	client := kubernetes.NewForConfigOrDie(config)
	var names []string
	for number := 0; ; number++ {
		select {
		case <-c.stopped:
			return nil
		case <-time.After(creationInterval):
		}
		edges := server.restartEdges.Load()
		if edges%2 == 1 {
			continue
		}
		name := fmt.Sprintf("%s-%d", creator, number)
		err := createAndList(ctx, client, name)
		if err == nil {
			names = append(names, name)
		}
		if err == nil && len(names) > podsPerCreator {
			err = client.CoreV1().Pods(migratedNamespace).Delete(ctx, names[0], metav1.DeleteOptions{})
			names = names[1:]
		}
		if err == nil {
			err = client.RESTClient().Get().AbsPath("/readyz").Do(ctx).Error()
		}
		if err != nil && server.restartEdges.Load() == edges {
			return err
		}
	}
}

// createAndList creates a pod, which a consistent list must then contain. The API server answers that from its watch
// cache, after the store has reported the progress of the cache's watch.
func createAndList(ctx context.Context, client kubernetes.Interface, name string) error {
	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{"name": name}},
		Spec:       corev1.PodSpec{Containers: []corev1.Container{{Name: "web", Image: "example.com/web:1"}}},
	}
	if _, err := client.CoreV1().Pods(migratedNamespace).Create(ctx, pod, metav1.CreateOptions{}); err != nil {
		return err
	}
	list, err := client.CoreV1().Pods(migratedNamespace).List(ctx, metav1.ListOptions{LabelSelector: "name=" + name})
	if err == nil && len(list.Items) != 1 {
		return fmt.Errorf("stale list: pod %s is missing at version %s", name, list.ResourceVersion)
	}
	return err
}

// Stop returns when no request is in flight.
func (c *PodCreators) Stop() {
	close(c.stopped)
	c.running.Wait()
}

// Report returns the number of answered requests so far, and the time of the slowest since the last call.
func (c *PodCreators) Report() (requests int, slowest time.Duration) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	slowest, c.slowest = c.slowest, 0
	return c.requests, slowest
}

// strictTransport times requests, and keeps client-go from repeating a failed one.
type strictTransport struct {
	inner    http.RoundTripper
	creators *PodCreators
}

func (t *strictTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	began := time.Now()
	response, err := t.inner.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	response.Header.Del("Retry-After")
	t.creators.mutex.Lock()
	defer t.creators.mutex.Unlock()
	t.creators.requests++
	t.creators.slowest = max(t.creators.slowest, time.Since(began))
	return response, nil
}
