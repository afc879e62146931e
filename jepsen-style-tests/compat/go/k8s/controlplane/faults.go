package main

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"time"

	"holdfast/compat/k8s/harness"
)

// fault is injected when this fraction of the objects has been created.
type fault struct {
	at   float64
	what string
	run  func(ctx context.Context) error
}

func (p *controlPlane) faults() []fault {
	return []fault{
		{0.1, "5 s without a fault", func(context.Context) error { time.Sleep(5 * time.Second); return nil }},
		{0.2, "leader killed with SIGKILL, restarted after 5 s", p.killLeader},
		{0.4, "history compacted", p.compact},
		{0.5, "members restarted one after another", p.restartMembers},
		{0.75, "API server killed and restarted", p.restartAPIServer},
	}
}

func (p *controlPlane) killLeader(context.Context) error {
	leader := p.cluster.Leader()
	leader.Kill()
	time.Sleep(5 * time.Second)
	leader.Start()
	return harness.AwaitReady(nil, leader)
}

func (p *controlPlane) restartMembers(context.Context) error {
	for _, member := range p.cluster.Members {
		member.Stop(syscall.SIGTERM)
		member.Start()
		if err := harness.AwaitReady(nil, member); err != nil {
			return err
		}
	}
	return nil
}

// compact removes all history, like an operator with etcdctl. The API servers also compact periodically.
func (p *controlPlane) compact(ctx context.Context) error {
	current, err := p.cluster.Root.Get(ctx, "revision")
	if err != nil {
		return err
	}
	_, err = p.cluster.Root.Compact(ctx, current.Header.Revision)
	return err
}

// restartAPIServer restarts the server that only serves reads. It reads all objects again, and its watches resume.
func (p *controlPlane) restartAPIServer(ctx context.Context) error {
	p.servers[1].Stop()
	return p.servers[1].Start(ctx)
}

const (
	freezeDuration = 10 * time.Second
	stallMax       = time.Second
)

// runFreeze freezes each member in turn, because any of them may have the API server's watches or requests.
func (p *controlPlane) runFreeze(ctx context.Context, _ int) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	if err := p.kubectl.define(ctx); err != nil {
		return err
	}
	// Pods need it, and no controller runs that would create it.
	if _, err := p.kubectl.Run(ctx, "", "create", "serviceaccount", "default", "-n", migratedNamespace); err != nil {
		return err
	}
	creators := StartPodCreators(ctx, p.servers, fail)
	time.Sleep(freezeDuration)
	_, slowest := creators.Report()
	p.report("without a fault: slowest request %d ms", slowest.Milliseconds())

	var stall time.Duration
	leader := p.cluster.Leader()
	followers := slices.DeleteFunc(slices.Clone(p.cluster.Members), func(m *harness.Member) bool { return m == leader })
	for _, member := range append(followers, leader) {
		role := "follower"
		if member == p.cluster.Leader() {
			role = "leader"
		}
		if err := freeze(ctx, member); err != nil {
			return fmt.Errorf("%s frozen: %w", role, err)
		}
		_, slowest := creators.Report()
		p.report("%s %s frozen for %v: slowest request %d ms", role, member.Name, freezeDuration, slowest.Milliseconds())
		stall = max(stall, slowest)
	}
	creators.Stop()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	requests, slowest := creators.Report()
	if stall = max(stall, slowest); stall >= stallMax {
		return fmt.Errorf("the API server has stalled for %d ms", stall.Milliseconds())
	}
	fmt.Printf("\nPASSED: %d requests, none failed; the slowest took %d ms\n", requests, stall.Milliseconds())
	return nil
}

// freeze returns when the member serves again, and a request that it has delayed is counted.
func freeze(ctx context.Context, member *harness.Member) error {
	harness.Check(member.Process().Signal(syscall.SIGSTOP))
	time.Sleep(freezeDuration)
	harness.Check(member.Process().Signal(syscall.SIGCONT))
	if err := harness.AwaitReady(nil, member); err != nil {
		return err
	}
	time.Sleep(2 * creationInterval)
	return context.Cause(ctx)
}
