package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"time"
)

// enableMutualTLS makes the members require a certificate from clients and peers. One self-signed
// certificate serves all of them.
func (c *cluster) enableMutualTLS() {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: "bench"},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotAfter:    time.Now().AddDate(0, 0, 7),
		NotBefore:   time.Now().Add(-time.Hour),
	}
	certificate := must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key))

	write := func(name, kind string, content []byte) string {
		path := filepath.Join(c.dir, name)
		check(os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: content}), 0o600))
		return path
	}
	certFile := write("tls.crt", "CERTIFICATE", certificate)
	keyFile := write("tls.key", "PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(key)))

	for _, prefix := range []string{"--", "--peer-"} {
		c.flags = append(c.flags, prefix+"client-cert-auth", prefix+"trusted-ca-file="+certFile,
			prefix+"cert-file="+certFile, prefix+"key-file="+keyFile)
	}
	c.tls = &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{must(tls.LoadX509KeyPair(certFile, keyFile))}}
}
