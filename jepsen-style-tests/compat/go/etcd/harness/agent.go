package harness

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// program returns the path of the members' program, without symbolic links: `etcd` may be Holdfast.
func (c *Cluster) program() string {
	return Must(filepath.EvalSymlinks(Must(exec.LookPath(c.Members[0].Command[0]))))
}

// UsesAgent is true with AGENT=1 in the environment. Clients always reach a real etcd directly, for comparison.
func (c *Cluster) UsesAgent() bool {
	return os.Getenv("AGENT") == "1" && filepath.Base(c.program()) != "etcd"
}

// ClientEndpoints returns what an application connects to: all members, or with UsesAgent one agent before them.
// The members must have been started.
func (c *Cluster) ClientEndpoints() []string {
	if !c.UsesAgent() {
		return c.Endpoints
	}
	members := strings.Join(c.Endpoints, ",")
	if c.agentEndpoints[members] == "" {
		c.agentEndpoints[members] = c.StartAgent().Endpoint
	}
	return []string{c.agentEndpoints[members]}
}

// StartAgent starts `holdfast agent` for all members, and returns when it listens.
func (c *Cluster) StartAgent(flags ...string) *Member {
	address := FreeAddress()
	agent := &Member{Name: fmt.Sprint(c.Name, "-agent", len(c.agents)), Endpoint: c.scheme + "://" + address, cluster: c}
	agent.DataDir = filepath.Join(c.folder, agent.Name)
	agent.Command = slices.Concat([]string{c.program(), "agent", "--endpoints", strings.Join(c.Endpoints, ","),
		"--listen-client-urls", agent.Endpoint}, c.AgentFlags, flags)
	c.agents = append(c.agents, agent)
	agent.Start()
	Retry("the start of "+agent.Name+", see "+agent.logFile(), func(ctx context.Context) (any, error) {
		connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		return nil, connection.Close()
	})
	return agent
}

// KillAgents kills all agents. Kill leaves them running, because members may start again.
func (c *Cluster) KillAgents() {
	for _, agent := range c.agents {
		agent.Kill()
	}
}
