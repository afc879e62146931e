package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"

	clientv3 "go.etcd.io/etcd/client/v3"

	. "holdfast/compat/etcd/harness"
)

// Below the kernel's range for outgoing connections, which could take the port of a killed member.
var lastPort = 12000 + rand.IntN(20000)

func freeAddress() string {
	for {
		lastPort++
		if listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", lastPort)); err == nil {
			listener.Close()
			return listener.Addr().String()
		}
	}
}

type member struct {
	name, endpoint string
	command        []string
	process        *exec.Cmd
	isKilled       atomic.Bool
	exited         chan struct{}
}

// start ends the program if the member exits by itself. The kernel kills the member when the program ends.
func (m *member) start() {
	path := filepath.Join(*folder, m.name+".log")
	output := Must(os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600))
	defer output.Close()
	m.process, m.exited = exec.Command(m.command[0], m.command[1:]...), make(chan struct{})
	m.process.Stdout, m.process.Stderr = output, output
	m.process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	m.isKilled.Store(false)
	Check(m.process.Start())
	go func() {
		if err := m.process.Wait(); !m.isKilled.Load() {
			log.Fatalf("%s has exited: %v; see %s", m.name, err, path)
		}
		close(m.exited)
	}()
}

func (m *member) kill() {
	log.Println("killing", m.name)
	m.isKilled.Store(true)
	Check(m.process.Process.Kill())
	<-m.exited
}

type cluster struct {
	members   []*member
	endpoints []string
	root      *clientv3.Client
}

// startCluster starts three members. `command` returns the start of a member's command line.
func startCluster(name string, command func(number int) []string) *cluster {
	c := &cluster{}
	var initialCluster []string
	for number := range 3 {
		m := &member{name: fmt.Sprint(name, number), endpoint: "https://" + freeAddress()}
		peer := "http://" + freeAddress()
		m.command = slices.Concat(command(number), []string{
			"--name", m.name, "--data-dir", filepath.Join(*folder, m.name), "--initial-cluster-token", name,
			"--listen-client-urls", m.endpoint, "--advertise-client-urls", m.endpoint,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer})
		c.members, c.endpoints = append(c.members, m), append(c.endpoints, m.endpoint)
		initialCluster = append(initialCluster, m.name+"="+peer)
	}
	for _, m := range c.members {
		m.command = append(m.command, "--initial-cluster", strings.Join(initialCluster, ","))
		m.start()
	}
	return c
}

// leader waits until all members answer, and one of them leads.
func (c *cluster) leader() *member {
	return retry("a leader", func(ctx context.Context) (leader *member, _ error) {
		for _, m := range c.members {
			status, err := c.root.Status(ctx, m.endpoint)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", m.name, err)
			} else if status.Leader == status.Header.MemberId {
				leader = m
			}
		}
		if leader == nil {
			return nil, errors.New("no member leads")
		}
		return leader, nil
	})
}

// victims returns mostly the leader, or else any member, or all.
func (c *cluster) victims() []*member {
	leader := []*member{c.leader()}
	return [][]*member{leader, leader, leader, {c.members[rand.IntN(len(c.members))]}, c.members}[rand.IntN(5)]
}
