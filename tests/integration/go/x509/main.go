// Command x509-cases generates certificate chains, and prints each with the verdict of crypto/x509
// as a line of JSON. tests/integration/tls/x509.rs compares MetaStore's verifier with it.
//
// Usage: x509-cases SEED COUNT
package main

import (
	"bufio"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"time"
)

var now = time.Date(2030, 6, 15, 12, 0, 0, 0, time.UTC)

type testCase struct {
	Roots string `json:"roots"`
	// The leaf, and then the intermediates.
	Chain string `json:"chain"`
	// The name that a client expects. If it is empty, the leaf is a client certificate.
	Host string `json:"host"`
	Now  int64  `json:"now"`
	// Whether the case has something malformed or exotic, which MetaStore need not accept.
	IsOdd      bool   `json:"isOdd"`
	Error      string `json:"error"`
	CommonName string `json:"commonName"`
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: x509-cases SEED COUNT")
	}
	seed, count := must(strconv.ParseUint(os.Args[1], 10, 64)), must(strconv.Atoi(os.Args[2]))
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 0))}
	g.makeKeys()

	output := bufio.NewWriter(os.Stdout)
	for range count {
		roots, chain, host := g.newCase()
		c := testCase{Roots: toPEM(roots), Chain: toPEM(chain), Host: host, Now: now.Unix(), IsOdd: g.isOdd}
		var err error
		if c.CommonName, err = verify(roots, chain, host); err != nil {
			c.Error = err.Error()
		}
		must(output.Write(append(must(json.Marshal(c)), '\n')))
	}
	must(0, output.Flush())
}

func toPEM(certificates [][]byte) string {
	var text []byte
	for _, der := range certificates {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	}
	return string(text)
}

// verify does what etcd does with its CA file and a peer's certificates. It returns the common
// name.
func verify(roots, chain [][]byte, host string) (string, error) {
	options := x509.VerifyOptions{
		Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: now, DNSName: host,
	}
	if host == "" {
		options.KeyUsages = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	for pool, certificates := range map[*x509.CertPool][][]byte{options.Roots: roots, options.Intermediates: chain[1:]} {
		for _, der := range certificates {
			certificate, err := x509.ParseCertificate(der)
			if err != nil {
				return "", err
			}
			pool.AddCert(certificate)
		}
	}

	leaf, err := x509.ParseCertificate(chain[0])
	if err != nil {
		return "", err
	}
	_, err = leaf.Verify(options)
	return leaf.Subject.CommonName, err
}
