package harness

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"time"
)

// Authority signs certificates, and writes them into a folder as NAME.pem and NAME.key.
type Authority struct {
	folder string
	cert   *x509.Certificate
	key    *ecdsa.PrivateKey
}

// NewAuthority writes its own certificate under the name "authority".
func NewAuthority(folder string) *Authority {
	ca := &Authority{folder: folder}
	ca.cert, ca.key = ca.sign("authority", &x509.Certificate{IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign})
	return ca
}

func (ca *Authority) sign(name string, template *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	key := Must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template.SerialNumber = Must(rand.Int(rand.Reader, big.NewInt(1<<62)))
	template.Subject = pkix.Name{CommonName: name}
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(24*time.Hour)
	parent, signer := ca.cert, ca.key
	if parent == nil {
		parent, signer = template, key
	}
	der := Must(x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer))
	ca.write(name+".pem", "CERTIFICATE", der)
	ca.write(name+".key", "PRIVATE KEY", Must(x509.MarshalPKCS8PrivateKey(key)))
	return Must(x509.ParseCertificate(der)), key
}

func (ca *Authority) write(file, kind string, der []byte) {
	Check(os.WriteFile(ca.Path(file), pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
}

// Path returns the path of a file in its folder.
func (ca *Authority) Path(file string) string { return filepath.Join(ca.folder, file) }

// ServerFlags signs a certificate for 127.0.0.1, and returns the flags of a server that requires one from clients.
func (ca *Authority) ServerFlags() []string {
	ca.sign("server", &x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}})
	return []string{"--cert-file", ca.Path("server.pem"), "--key-file", ca.Path("server.key"),
		"--trusted-ca-file", ca.Path("authority.pem"), "--client-cert-auth"}
}

// Client signs a certificate whose common name is the user.
func (ca *Authority) Client(user string) *tls.Config {
	ca.sign(user, &x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	pair := Must(tls.LoadX509KeyPair(ca.Path(user+".pem"), ca.Path(user+".key")))
	roots := x509.NewCertPool()
	roots.AddCert(ca.cert)
	return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots}
}
