package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	listersv1 "k8s.io/client-go/listers/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/util/workqueue"
)

const (
	podsPerNode     = 110
	leaseRenewal    = 10 * time.Second
	kubeletWorkers  = 16
	longestRetry    = time.Second
	registerTimeout = time.Minute
)

// Kubelets simulates the kubelets of some nodes. They renew the leases of their nodes, report assigned pods as running,
// and remove deleted ones.
type Kubelets struct {
	client kubernetes.Interface
	pods   listersv1.PodLister
	queue  workqueue.TypedRateLimitingInterface[string]

	mutex sync.Mutex
	// The node that each pod was assigned to. It must never change.
	assigned map[types.UID]string
	problems []error
}

// StartKubelets creates the nodes. The kubelets run until the context is canceled.
func StartKubelets(ctx context.Context, config *rest.Config, nodes int) (*Kubelets, error) {
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		return nil, err
	}
	limiter := workqueue.NewTypedItemExponentialFailureRateLimiter[string](10*time.Millisecond, longestRetry)
	kubelets := &Kubelets{
		client:   client,
		queue:    workqueue.NewTypedRateLimitingQueue(limiter),
		assigned: map[types.UID]string{},
	}
	for i := range nodes {
		if err := kubelets.register(ctx, fmt.Sprintf("node-%02d", i)); err != nil {
			return nil, err
		}
	}
	factory := informers.NewSharedInformerFactory(client, 0)
	pods := factory.Core().V1().Pods()
	kubelets.pods = pods.Lister()
	_, podsErr := pods.Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    kubelets.observePod,
		UpdateFunc: func(_, pod any) { kubelets.observePod(pod) },
	})
	_, nodesErr := factory.Core().V1().Nodes().Informer().AddEventHandler(cache.ResourceEventHandlerFuncs{
		UpdateFunc: func(_, node any) { kubelets.observeNode(node) },
	})
	if err := errors.Join(podsErr, nodesErr); err != nil {
		return nil, err
	}
	factory.Start(ctx.Done())
	factory.WaitForCacheSync(ctx.Done())
	context.AfterFunc(ctx, kubelets.queue.ShutDown)
	for range kubeletWorkers {
		go kubelets.work(ctx)
	}
	return kubelets, nil
}

// register creates a node and its lease, and starts to renew the lease. The namespace of the leases is created by the
// API server after its start.
func (k *Kubelets) register(ctx context.Context, name string) error {
	capacity := corev1.ResourceList{
		corev1.ResourceCPU:    resource.MustParse("64"),
		corev1.ResourceMemory: resource.MustParse("256Gi"),
		corev1.ResourcePods:   *resource.NewQuantity(podsPerNode, resource.DecimalSI),
	}
	node := &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{Name: name, Labels: map[string]string{corev1.LabelHostname: name}},
		Status: corev1.NodeStatus{Capacity: capacity, Allocatable: capacity, Conditions: []corev1.NodeCondition{
			{Type: corev1.NodeReady, Status: corev1.ConditionTrue, LastHeartbeatTime: metav1.Now()},
		}},
	}
	if _, err := k.client.CoreV1().Nodes().Create(ctx, node, metav1.CreateOptions{}); err != nil {
		return err
	}
	seconds, renewed := int32(40), metav1.NowMicro()
	lease := &coordinationv1.Lease{
		ObjectMeta: metav1.ObjectMeta{Name: name},
		Spec:       coordinationv1.LeaseSpec{HolderIdentity: &name, LeaseDurationSeconds: &seconds, RenewTime: &renewed},
	}
	leases := k.client.CoordinationV1().Leases(corev1.NamespaceNodeLease)
	for deadline := time.Now().Add(registerTimeout); ; time.Sleep(100 * time.Millisecond) {
		_, err := leases.Create(ctx, lease, metav1.CreateOptions{})
		if err == nil {
			break
		}
		if !apierrors.IsNotFound(err) || time.Now().After(deadline) {
			return err
		}
	}
	go k.renew(ctx, name)
	return nil
}

func (k *Kubelets) renew(ctx context.Context, name string) {
	leases := k.client.CoordinationV1().Leases(corev1.NamespaceNodeLease)
	for pause := leaseRenewal; ctx.Err() == nil; time.Sleep(pause) {
		patch := fmt.Sprintf(`{"spec": {"renewTime": %q}}`, time.Now().UTC().Format(metav1.RFC3339Micro))
		_, err := leases.Patch(ctx, name, types.MergePatchType, []byte(patch), metav1.PatchOptions{})
		pause = leaseRenewal
		if err != nil {
			pause = longestRetry
		}
	}
}

// observePod checks that a pod stays on its node, and schedules the kubelet's work.
func (k *Kubelets) observePod(object any) {
	pod := object.(*corev1.Pod)
	if pod.Spec.NodeName == "" {
		return
	}
	k.mutex.Lock()
	node, known := k.assigned[pod.UID]
	if known && node != pod.Spec.NodeName {
		k.problems = append(k.problems, fmt.Errorf("pod %s moved from %s to %s", pod.Name, node, pod.Spec.NodeName))
	}
	k.assigned[pod.UID] = pod.Spec.NodeName
	k.mutex.Unlock()
	if pod.DeletionTimestamp != nil || pod.Status.Phase == corev1.PodPending {
		k.queue.Add(pod.Namespace + "/" + pod.Name)
	}
}

// observeNode checks that the controller manager never considers a node as lost.
func (k *Kubelets) observeNode(object any) {
	node := object.(*corev1.Node)
	for _, condition := range node.Status.Conditions {
		if condition.Type == corev1.NodeReady && condition.Status != corev1.ConditionTrue {
			k.mutex.Lock()
			k.problems = append(k.problems, fmt.Errorf("node %s lost: %s", node.Name, condition.Message))
			k.mutex.Unlock()
		}
	}
}

func (k *Kubelets) work(ctx context.Context) {
	for {
		key, stopped := k.queue.Get()
		if stopped {
			return
		}
		if err := k.syncPod(ctx, key); err != nil {
			k.queue.AddRateLimited(key)
		} else {
			k.queue.Forget(key)
		}
		k.queue.Done(key)
	}
}

// syncPod removes a deleted pod, and reports a new one as running.
func (k *Kubelets) syncPod(ctx context.Context, key string) error {
	namespace, name, err := cache.SplitMetaNamespaceKey(key)
	if err != nil {
		return err
	}
	pod, err := k.pods.Pods(namespace).Get(name)
	if apierrors.IsNotFound(err) {
		return nil
	}
	if err != nil {
		return err
	}
	pods := k.client.CoreV1().Pods(namespace)
	if pod.DeletionTimestamp != nil {
		options := metav1.NewDeleteOptions(0)
		options.Preconditions = metav1.NewUIDPreconditions(string(pod.UID))
		if err := pods.Delete(ctx, name, *options); !apierrors.IsNotFound(err) {
			return err
		}
		return nil
	}
	if pod.Status.Phase != corev1.PodPending {
		return nil
	}
	started := metav1.Now()
	running := pod.DeepCopy()
	running.Status.Phase, running.Status.StartTime = corev1.PodRunning, &started
	running.Status.Conditions = append(running.Status.Conditions,
		corev1.PodCondition{Type: corev1.PodReady, Status: corev1.ConditionTrue, LastTransitionTime: started})
	_, err = pods.UpdateStatus(ctx, running, metav1.UpdateOptions{})
	return err
}

// Running returns the number of running pods, and all problems so far.
func (k *Kubelets) Running() (int, error) {
	pods, err := k.pods.List(labels.Everything())
	running := 0
	for _, pod := range pods {
		if pod.Status.Phase == corev1.PodRunning && pod.DeletionTimestamp == nil {
			running++
		}
	}
	k.mutex.Lock()
	defer k.mutex.Unlock()
	return running, errors.Join(err, errors.Join(k.problems...))
}
