package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"

	"holdfast/compat/k8s/harness"
)

// Time for an API server to start: it reads all objects first.
const apiServerTimeout = 3 * time.Minute

// Credentials are files that all components of a control plane share. For simplicity, one self-signed certificate
// identifies the administrator and all components, and its key also signs the tokens of service accounts.
type Credentials struct{ certificate, key string }

// NewCredentials writes a certificate of the group system:masters, which has all permissions.
func NewCredentials(folder string) (Credentials, error) {
	files := Credentials{filepath.Join(folder, "admin.pem"), filepath.Join(folder, "admin-key.pem")}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return files, err
	}
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{CommonName: "admin", Organization: []string{"system:masters"}},
		NotBefore:             time.Now().Add(-time.Hour),
		NotAfter:              time.Now().Add(24 * time.Hour),
		KeyUsage:              x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return files, err
	}
	secret, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return files, err
	}
	for path, block := range map[string]*pem.Block{
		files.certificate: {Type: "CERTIFICATE", Bytes: certificate},
		files.key:         {Type: "EC PRIVATE KEY", Bytes: secret},
	} {
		if err := os.WriteFile(path, pem.EncodeToMemory(block), 0o600); err != nil {
			return files, err
		}
	}
	return files, nil
}

// APIServer is a process of kube-apiserver.
type APIServer struct {
	Config     *rest.Config
	Kubeconfig string
	// The endpoints of its storage, and --etcd-servers-overrides. A change takes effect at the next start.
	Storage   []string
	Overrides string
	binary    string
	folder    string
	flags     []string
	process   *exec.Cmd
	// Counts the beginnings and the ends of restarts, so it is odd during one.
	restartEdges atomic.Int64
}

// NewAPIServer describes an API server that stores its objects in a cluster with the given endpoints.
func NewAPIServer(binary, folder string, files Credentials, storage []string) (*APIServer, error) {
	if err := os.MkdirAll(folder, 0o755); err != nil {
		return nil, err
	}
	address := harness.FreeAddress()
	_, port, _ := strings.Cut(address, ":")
	server := &APIServer{
		Kubeconfig: filepath.Join(folder, "kubeconfig"),
		Storage:    storage,
		binary:     binary,
		folder:     folder,
	}
	// The server generates its own certificate.
	server.Config = &rest.Config{
		Host:            "https://" + address,
		TLSClientConfig: rest.TLSClientConfig{Insecure: true, CertFile: files.certificate, KeyFile: files.key},
		QPS:             -1,
	}
	kubeconfig := fmt.Sprintf(`{"apiVersion": "v1", "kind": "Config", "current-context": "compat",
"clusters": [{"name": "compat", "cluster": {"server": %q, "insecure-skip-tls-verify": true}}],
"users": [{"name": "admin", "user": {"client-certificate": %q, "client-key": %q}}],
"contexts": [{"name": "compat", "context": {"cluster": "compat", "user": "admin"}}]}
`, server.Config.Host, files.certificate, files.key)
	if err := os.WriteFile(server.Kubeconfig, []byte(kubeconfig), 0o600); err != nil {
		return nil, err
	}
	server.flags = []string{
		"--etcd-compaction-interval", "30s",
		// Events are the objects with leases. They expire during a test.
		"--event-ttl", "30s",
		"--bind-address", "127.0.0.1",
		"--advertise-address", "127.0.0.1",
		"--secure-port", port,
		"--cert-dir", folder,
		"--client-ca-file", files.certificate,
		"--authorization-mode", "RBAC",
		"--service-account-issuer", "https://kubernetes.default.svc",
		"--service-account-key-file", files.certificate,
		"--service-account-signing-key-file", files.key,
		// No service for the API servers: nothing runs inside this Kubernetes.
		"--endpoint-reconciler-type", "none",
	}
	return server, nil
}

// Start starts the server and waits until it is ready.
func (s *APIServer) Start(ctx context.Context) error {
	flags := append([]string{"--etcd-servers", strings.Join(s.Storage, ",")}, s.flags...)
	if s.Overrides != "" {
		flags = append(flags, "--etcd-servers-overrides", s.Overrides)
	}
	process, err := harness.StartProcess(s.binary, filepath.Join(s.folder, "log"), flags...)
	if err != nil {
		return err
	}
	s.process = process
	client, err := rest.HTTPClientFor(s.Config)
	if err != nil {
		return err
	}
	for deadline := time.Now().Add(apiServerTimeout); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		answer, err := client.Get(s.Config.Host + "/readyz")
		if err == nil {
			answer.Body.Close()
			if answer.StatusCode == 200 {
				return nil
			}
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return fmt.Errorf("API server not ready after %s: see the log in %s", apiServerTimeout, s.folder)
}

// Restart kills the server and starts it. The restart lasts until the server also serves the custom resource, whose
// cache it fills only at the first request.
func (s *APIServer) Restart(ctx context.Context) error {
	s.restartEdges.Add(1)
	defer s.restartEdges.Add(1)
	s.Stop()
	if err := s.Start(ctx); err != nil {
		return err
	}
	return s.WaitForCache(ctx)
}

// WaitForCache returns when the watch cache of the custom resource is filled: until then it rejects watches.
func (s *APIServer) WaitForCache(ctx context.Context) error {
	objects := metadata.NewForConfigOrDie(s.Config).Resource(widgets).Namespace(migratedNamespace)
	return eventually(ctx, apiServerTimeout, func() error {
		watch, err := objects.Watch(ctx, metav1.ListOptions{ResourceVersion: "0"})
		if err == nil {
			watch.Stop()
		}
		return err
	})
}

func (s *APIServer) IsRestarting() bool { return s.restartEdges.Load()%2 == 1 }

// Metrics returns the value of each series, by its name and labels.
func (s *APIServer) Metrics(ctx context.Context) (map[string]float64, error) {
	text, err := kubernetes.NewForConfigOrDie(s.Config).RESTClient().Get().AbsPath("/metrics").DoRaw(ctx)
	values := map[string]float64{}
	for line := range strings.Lines(string(text)) {
		if at := strings.LastIndexByte(line, ' '); at > 0 && line[0] != '#' {
			values[line[:at]], _ = strconv.ParseFloat(strings.TrimSpace(line[at:]), 64)
		}
	}
	return values, err
}

// Stop kills the server and waits until it has exited.
func (s *APIServer) Stop() {
	if s.process != nil {
		s.process.Process.Kill()
		s.process.Wait()
		s.process = nil
	}
}
