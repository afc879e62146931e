package main

import (
	"context"
	"fmt"
	"os"
	"syscall"
	"time"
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

func (p *controlPlane) leader(ctx context.Context) (int, error) {
	for i, endpoint := range p.cluster.Endpoints() {
		status, err := p.etcd.Status(ctx, endpoint)
		if err != nil {
			return 0, err
		}
		if status.Leader == status.Header.MemberId {
			return i, nil
		}
	}
	return 0, fmt.Errorf("no leader")
}

func (p *controlPlane) killLeader(ctx context.Context) error {
	leader, err := p.leader(ctx)
	if err != nil {
		return err
	}
	p.cluster.Stop(leader, os.Kill)
	time.Sleep(5 * time.Second)
	if err := p.cluster.Start(leader); err != nil {
		return err
	}
	return p.cluster.WaitReady(leader, nil)
}

func (p *controlPlane) restartMembers(context.Context) error {
	for i := range members {
		p.cluster.Stop(i, syscall.SIGTERM)
		if err := p.cluster.Start(i); err != nil {
			return err
		}
		if err := p.cluster.WaitReady(i, nil); err != nil {
			return err
		}
	}
	return nil
}

// compact removes all history, like an operator with etcdctl. The API servers also compact periodically.
func (p *controlPlane) compact(ctx context.Context) error {
	current, err := p.etcd.Get(ctx, "revision")
	if err != nil {
		return err
	}
	_, err = p.etcd.Compact(ctx, current.Header.Revision)
	return err
}

// restartAPIServer restarts the server that only serves reads. It reads all objects again, and its watches resume.
func (p *controlPlane) restartAPIServer(ctx context.Context) error {
	p.servers[1].Stop()
	return p.servers[1].Start(ctx)
}
