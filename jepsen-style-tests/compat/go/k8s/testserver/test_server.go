// Package testserver replaces the package of the same name in k8s.io/apiserver, so that Kubernetes' storage tests run
// against processes instead of an embedded etcd. kubernetes.sh copies it over the original.
//
//	TEST_ETCD=path       the server: etcd, or holdfast called etcd
//	TEST_ETCD_MEMBERS=3  number of members of each cluster
//	AGENT=1              the client reaches Holdfast through `holdfast agent`
package testserver

import (
	"cmp"
	"net/url"
	"os"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"

	"holdfast/compat/k8s/harness"
)

// T is the part of testing.TB that this package and its callers use.
type T interface {
	harness.Test
	Fatal(args ...any)
	Helper()
}

// NewTestConfig returns a configuration that a test may change before it passes it to RunEtcd. RunEtcd applies the
// scheme of the client URLs, the TLS files, the quota and the interval of progress notifications.
func NewTestConfig(t T) *embed.Config {
	config := embed.NewConfig()
	client := url.URL{Scheme: "http", Host: "localhost"}
	config.ListenClientUrls = []url.URL{client}
	config.AdvertiseClientUrls = []url.URL{client}
	return config
}

// RunEtcd starts a cluster and returns a client of all its members. The members are killed when the test ends.
// A setting is a configuration or nil (k8s.io/apiserver 0.37), or a function that changes it (0.38).
func RunEtcd(t T, settings ...any) *kubernetes.Client {
	t.Helper()
	config := NewTestConfig(t)
	for _, setting := range settings {
		switch setting := setting.(type) {
		case nil:
		case *embed.Config:
			config = cmp.Or(setting, config)
		case func(*embed.Config):
			setting(config)
		default:
			t.Fatal("unknown kind of setting:", setting)
		}
	}
	members, err := strconv.Atoi(os.Getenv("TEST_ETCD_MEMBERS"))
	if err != nil {
		members = 3
	}
	tls, err := config.ClientTLSInfo.ClientConfig()
	if err != nil {
		t.Fatal(err)
	}
	cluster := harness.NewTestCluster(t, config.ListenClientUrls[0].Scheme, members)
	cluster.Start(os.Getenv("TEST_ETCD"), flags(config)...)
	if err := harness.AwaitReady(tls, cluster.Members...); err != nil {
		t.Fatal(err)
	}
	cluster.AgentFlags = agentFlags(config)
	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   cluster.ClientEndpoints(),
		TLS:         tls,
		DialTimeout: 10 * time.Second,
		Logger:      zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	// The tests count requests through these types.
	recorder := storagetesting.NewKubernetesRecorder(client.Kubernetes)
	client.KV = storagetesting.NewKVRecorder(client.KV, recorder)
	client.Kubernetes = recorder
	return client
}

// flags converts the settings that tests change.
func flags(config *embed.Config) []string {
	flags := []string{"--log-level", "warn"}
	if interval := config.WatchProgressNotifyInterval; interval > 0 {
		flags = append(flags, "--watch-progress-notify-interval", interval.String())
	}
	if quota := config.QuotaBackendBytes; quota > 0 {
		flags = append(flags, "--quota-backend-bytes", strconv.FormatInt(quota, 10))
	}
	return append(flags, listenerFlags(config)...)
}

func listenerFlags(config *embed.Config) []string {
	tls := config.ClientTLSInfo
	if tls.CertFile == "" {
		return nil
	}
	return []string{"--cert-file", tls.CertFile, "--key-file", tls.KeyFile, "--trusted-ca-file", tls.TrustedCAFile}
}

// agentFlags gives an agent the members' certificate, for both directions.
func agentFlags(config *embed.Config) []string {
	tls := config.ClientTLSInfo
	if tls.CertFile == "" {
		return nil
	}
	return append(listenerFlags(config), "--cert", tls.CertFile, "--key", tls.KeyFile, "--cacert", tls.TrustedCAFile)
}
