package main

import (
	"context"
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
