// A test with its own cluster, whose leader it kills, restarts and freezes. It needs `holdfast` in PATH.
package failover

import (
	"context"
	"encoding/json"
	"os/exec"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// cluster is the line of `holdfast dev --json`. Each list has one entry for each member.
type cluster struct {
	Endpoints []string
	Pids      []int
	Commands  [][]string
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// start runs a command until the test ends.
func start(t *testing.T, command *exec.Cmd) {
	check(t, command.Start())
	t.Cleanup(func() {
		_ = command.Process.Signal(syscall.SIGTERM)
		_ = command.Wait()
	})
}

func startCluster(t *testing.T) (members cluster) {
	dev := exec.Command("holdfast", "dev", "--data-dir", t.TempDir(), "--client-port", "0", "--json")
	output, err := dev.StdoutPipe()
	check(t, err)
	start(t, dev)
	check(t, json.NewDecoder(output).Decode(&members))
	return members
}

// leader waits until a member other than `failed` leads.
func (members cluster) leader(t *testing.T, client *clientv3.Client, failed int) int {
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		for member, endpoint := range members.Endpoints {
			if member == failed {
				continue
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			status, err := client.Status(ctx, endpoint)
			cancel()
			if err == nil && status.Leader == status.Header.MemberId {
				return member
			}
		}
	}
	t.Fatal("no leader")
	return failed
}

func TestKeyOutlivesItsLeaders(t *testing.T) {
	members := startCluster(t)
	client, err := clientv3.New(clientv3.Config{Endpoints: members.Endpoints})
	check(t, err)
	defer client.Close()
	_, err = client.Put(t.Context(), "key", "kept")
	check(t, err)

	killed := members.leader(t, client, -1)
	check(t, syscall.Kill(members.Pids[killed], syscall.SIGKILL))
	frozen := members.leader(t, client, killed)
	start(t, exec.Command(members.Commands[killed][0], members.Commands[killed][1:]...))
	check(t, syscall.Kill(members.Pids[frozen], syscall.SIGSTOP))
	members.leader(t, client, frozen)
	check(t, syscall.Kill(members.Pids[frozen], syscall.SIGCONT))

	read, err := client.Get(t.Context(), "key")
	check(t, err)
	if len(read.Kvs) != 1 || string(read.Kvs[0].Value) != "kept" {
		t.Fatalf("key lost: %v", read.Kvs)
	}
}
