package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"holdfast/compat/k8s/harness"
)

const (
	simulatedNodes = 20
	// Time for a number of pods to be running.
	podsTimeout = 5 * time.Minute
)

// runPods runs a deployment on simulated nodes, with kube-controller-manager and kube-scheduler. Members fail while it
// grows and while its pods are replaced.
func (p *controlPlane) runPods(ctx context.Context, pods int) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	kubelets, err := StartKubelets(ctx, p.servers[1].Config, simulatedNodes)
	if err != nil {
		return err
	}
	stopControllers, err := p.startControllers()
	defer stopControllers()
	if err != nil {
		return err
	}
	p.report("%d simulated nodes, kube-controller-manager and kube-scheduler started", simulatedNodes)
	for _, step := range []struct {
		what    string
		command []string
		pods    int
		// The fault is injected when this many pods are running.
		after int
		fault func(context.Context) error
	}{
		{"deployment created",
			[]string{"create", "deployment", "web", "--image=example.com/web:1", fmt.Sprintf("--replicas=%d", pods/3)},
			pods / 3, 0, nil},
		{"deployment scaled up, leader killed with SIGKILL",
			[]string{"scale", "deployment", "web", fmt.Sprintf("--replicas=%d", pods)}, pods, pods / 2, p.killLeader},
		{"all pods replaced, members restarted one after another",
			[]string{"set", "image", "deployment/web", "web=example.com/web:2"}, pods, 0, p.restartMembers},
		{"deployment deleted", []string{"delete", "deployment", "web"}, 0, 0, nil},
	} {
		began := time.Now()
		if _, err := p.kubectl.Run(ctx, "", step.command...); err != nil {
			return err
		}
		if step.fault != nil {
			if err := waitForPods(ctx, kubelets, func(running int) bool { return running >= step.after }); err != nil {
				return err
			}
			if err := step.fault(ctx); err != nil {
				return err
			}
		}
		if step.pods > 0 {
			err := p.kubectl.expect(ctx, "successfully rolled out", "", "rollout", "status", "deployment/web")
			if err != nil {
				return err
			}
		}
		if err := waitForPods(ctx, kubelets, func(running int) bool { return running == step.pods }); err != nil {
			return fmt.Errorf("%s: %w", step.what, err)
		}
		p.report("%s: %d pods running after %.0f s", step.what, step.pods, time.Since(began).Seconds())
	}
	if err := checkReplicas(ctx, p.cluster.Root); err != nil {
		return err
	}
	fmt.Printf("\nPASSED: a deployment of %d pods, no pod assigned twice, no node lost\n", pods)
	return nil
}

func waitForPods(ctx context.Context, kubelets *Kubelets, enough func(running int) bool) error {
	for deadline := time.Now().Add(podsTimeout); ; time.Sleep(100 * time.Millisecond) {
		running, err := kubelets.Running()
		if err != nil || enough(running) {
			return err
		}
		if time.Now().After(deadline) || ctx.Err() != nil {
			return fmt.Errorf("wrong number of running pods: %d", running)
		}
	}
}

// startControllers starts kube-controller-manager and kube-scheduler with the first API server, or with other flags.
func (p *controlPlane) startControllers(more ...string) (stop func(), err error) {
	flags := []string{"--kubeconfig", p.servers[0].Kubeconfig, "--secure-port=0", "--kube-api-qps=1000", "--kube-api-burst=1000"}
	flags = append(flags, more...)
	programs := map[string][]string{
		"kube-controller-manager": append([]string{
			"--service-account-private-key-file", p.credentials.key, "--root-ca-file", p.credentials.certificate}, flags...),
		"kube-scheduler": flags,
	}
	var stops []func()
	stop = func() {
		for _, stop := range stops {
			stop()
		}
	}
	for name, flags := range programs {
		logFile := filepath.Join(p.folder, name+".log")
		process, err := harness.StartProcess(filepath.Join(p.binaries, name), logFile, flags...)
		if err != nil {
			return stop, err
		}
		stops = append(stops, func() { process.Process.Kill(); process.Wait() })
	}
	return stop, nil
}
