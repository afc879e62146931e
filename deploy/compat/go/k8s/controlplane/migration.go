package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/metadata"

	"holdfast/compat/k8s/testserver"
)

const (
	migratedNamespace = "migrated"
	// Number of objects that are created on each server.
	migratedObjects = 500
	// The keys of custom resources.
	widgetKeys = "/registry/compat.example.com/widgets/"
)

// target is a server that the data is migrated to: its binary, and the tool that restores a snapshot for it.
type target struct{ name, binary, tool string }

// migrate migrates the objects of an API server from etcd to Holdfast and back, as described in docs/operate/kubernetes.md.
// After each migration the history must be readable, the API server must return all objects with their resource
// versions, and a client that has followed them since the beginning must still see every change.
func migrate(ctx context.Context, folder, binaries string) error {
	path := func(program string) string { return filepath.Join(binaries, program) }
	credentials, err := NewCredentials(folder)
	if err != nil {
		return err
	}
	server, err := NewAPIServer(path("kube-apiserver"), filepath.Join(folder, "apiserver"), credentials, nil)
	if err != nil {
		return err
	}
	defer server.Stop()
	reader, err := metadata.NewForConfig(server.Config)
	if err != nil {
		return err
	}
	var mirror *Mirror
	expected, snapshot := map[string]string{}, ""
	for i, target := range []target{
		{"etcd", path("etcd-original"), ""},
		{"Holdfast", path("etcd"), path("holdfast")},
		{"etcd, again", path("etcd-original"), path("etcdutl")},
	} {
		dir := filepath.Join(folder, fmt.Sprint(i))
		cluster, err := startFrom(snapshot, target, dir)
		if err != nil {
			return err
		}
		defer cluster.Close()
		if err := checkHistory(ctx, cluster.Endpoints(), expected); err != nil {
			return fmt.Errorf("%s: %w", target.name, err)
		}
		server.Storage = cluster.Endpoints()
		if err := server.Start(ctx); err != nil {
			return err
		}
		if mirror == nil {
			if err := (&Kubectl{binary: path("kubectl"), server: server}).define(ctx); err != nil {
				return err
			}
			mirror = NewMirror(ctx, reader)
		}
		if expected, err = checkAndAdd(ctx, server, i, expected); err != nil {
			return fmt.Errorf("%s: %w", target.name, err)
		}
		if err := checkMirror(mirror, expected); err != nil {
			return fmt.Errorf("%s: %w", target.name, err)
		}
		_, lists, _ := mirror.Report()
		fmt.Printf("%s: all previous objects found, %d in total; a client that follows them listed them %d times so far\n",
			target.name, len(expected), lists)
		server.Stop()
		snapshot = filepath.Join(dir, "snapshot.db")
		if err := save(ctx, cluster.Endpoints()[0], snapshot); err != nil {
			return err
		}
		cluster.Close()
	}
	fmt.Println("\nPASSED: migration from etcd to Holdfast and back, no lost object")
	return nil
}

// startFrom starts a cluster with the data of a snapshot, or an empty one.
func startFrom(snapshot string, target target, folder string) (*testserver.Cluster, error) {
	if err := os.Mkdir(folder, 0o755); err != nil {
		return nil, err
	}
	cluster := testserver.NewCluster(target.binary, folder, "http", members)
	if snapshot != "" {
		if err := cluster.Restore(target.tool, snapshot); err != nil {
			return nil, err
		}
	}
	if err := cluster.StartAll(nil); err != nil {
		cluster.Close()
		return nil, err
	}
	return cluster, nil
}

// checkHistory reads the objects at the revision of the last write to one of them, before an API server starts.
func checkHistory(ctx context.Context, endpoints []string, expected map[string]string) error {
	if len(expected) == 0 {
		return nil
	}
	var last int64
	for _, version := range expected {
		revision, err := strconv.ParseInt(version, 10, 64)
		if err != nil {
			return err
		}
		last = max(last, revision)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer client.Close()
	objects, err := client.Get(ctx, widgetKeys, clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithRev(last))
	if err != nil {
		return err
	}
	found := map[string]string{}
	for _, object := range objects.Kvs {
		found[strings.TrimPrefix(string(object.Key), widgetKeys)] = fmt.Sprint(object.ModRevision)
	}
	return difference(expected, found)
}

// checkAndAdd compares the objects with those of the previous server, and adds objects, which a watch must deliver.
func checkAndAdd(ctx context.Context, server *APIServer, round int, expected map[string]string) (
	map[string]string, error) {
	writer, err := dynamic.NewForConfig(server.Config)
	if err != nil {
		return nil, err
	}
	reader, err := metadata.NewForConfig(server.Config)
	if err != nil {
		return nil, err
	}
	found, err := listVersions(ctx, reader, 500)
	if err == nil {
		err = difference(expected, found)
	}
	if err != nil {
		return nil, err
	}
	last, err := reader.Resource(widgets).List(ctx, metav1.ListOptions{Limit: 1})
	if err != nil {
		return nil, err
	}
	watching, cancel := context.WithTimeout(ctx, watchTimeout)
	defer cancel()
	watch, err := reader.Resource(widgets).Watch(watching, metav1.ListOptions{ResourceVersion: last.ResourceVersion})
	if err != nil {
		return nil, err
	}
	defer watch.Stop()
	for i := range migratedObjects {
		name := fmt.Sprintf("widget-%d-%04d", round, i)
		object := widget(migratedNamespace, name, map[string]any{"payload": payload(i)})
		if _, err := writer.Resource(widgets).Namespace(migratedNamespace).Create(ctx, object, metav1.CreateOptions{}); err != nil {
			return nil, err
		}
		event := <-watch.ResultChan()
		if seen, ok := event.Object.(metav1.Object); !ok || seen.GetName() != name {
			return nil, fmt.Errorf("wrong event of the watch from version %s: %v instead of %s", last.ResourceVersion, event, name)
		}
	}
	return listVersions(ctx, reader, 500)
}

// save writes a snapshot of one member to a file, as `etcdctl snapshot save` does.
func save(ctx context.Context, endpoint, path string) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop(),
		DialTimeout: 10 * time.Second})
	if err != nil {
		return err
	}
	defer client.Close()
	// A member may be behind the others. It answers this read when it has all writes.
	if _, err := client.Get(ctx, "ready"); err != nil {
		return err
	}
	snapshot, err := client.Snapshot(ctx)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	file, err := os.Create(path)
	if err != nil {
		return err
	}
	defer file.Close()
	_, err = io.Copy(file, snapshot)
	return err
}
