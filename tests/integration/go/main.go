// clientv3-check exercises a store with etcd's own Go client and checks the responses.
//
//	clientv3-check -endpoints URL[,URL] [-cacert FILE [-cert FILE -key FILE]] [-user NAME -password FILE]
//	               [-duration 10s] [-output FILE] COMMAND
//
// Each command uses its own keys under "check/COMMAND/". It prints one line of JSON and exits 0, or
// prints the failure and exits 1. The commands `watch`, `keepalive`, `relogin`, `leave` and
// `history` print READY first and then run for -duration, while the caller restarts members.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// commandTimeout aborts a command that hangs. It is added to -duration.
const commandTimeout = 180 * time.Second

// check holds a command's client and settings, and counts its assertions.
type check struct {
	client     *clientv3.Client
	config     clientv3.Config
	prefix     string
	duration   time.Duration
	output     string
	assertions int
}

// equal fails the command unless both values print the same.
func (c *check) equal(what string, got, wanted any) {
	c.assertions++
	if fmt.Sprint(got) != fmt.Sprint(wanted) {
		fail("%s: got %v, wanted %v", what, got, wanted)
	}
}

// ok fails the command if err is not nil.
func (c *check) ok(what string, err error) {
	c.assertions++
	must(what, err)
}

// must is like check.ok, but is safe for concurrent use because it does not count the assertion.
func must(what string, err error) {
	if err != nil {
		fail("%s: %v", what, err)
	}
}

// fails asserts that err is the expected error.
func (c *check) fails(what string, err, wanted error) {
	c.assertions++
	if err == nil || err.Error() != wanted.Error() {
		fail("%s: got error %v, wanted %v", what, err, wanted)
	}
}

func fail(format string, arguments ...any) {
	fmt.Fprintf(os.Stderr, format+"\n", arguments...)
	os.Exit(1)
}

// loadTLS loads the TLS files. It returns nil if no CA is given.
func loadTLS(caFile, certificate, key string) *tls.Config {
	if caFile == "" {
		return nil
	}
	pem, err := os.ReadFile(caFile)
	must("cannot read -cacert", err)
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(pem) {
		fail("no certificate in %s", caFile)
	}
	if certificate != "" {
		keyPair, err := tls.LoadX509KeyPair(certificate, key)
		must("cannot read -cert and -key", err)
		config.Certificates = []tls.Certificate{keyPair}
	}
	return config
}

var commands = map[string]func(context.Context, *check){
	"kv":        keyValue,
	"txn":       transactions,
	"watch":     watchWithResume,
	"lease":     leases,
	"keepalive": keepAlive,
	"session":   session,
	"mutex":     mutex,
	"election":  election,
	"stm":       softwareTransactionalMemory,
	"members":   members,
	"naming":    naming,
	"recipes":   recipes,
	"wire":      wire,
	"auth":      authentication,
	"relogin":   relogin,
	"leave":     leave,
	"expiry":    tokenExpiry,
	"history":   history,
}

func main() {
	endpoints := flag.String("endpoints", "http://127.0.0.1:2379", "client URLs, separated by commas")
	caFile := flag.String("cacert", "", "CA bundle for the servers, for https URLs")
	certificate := flag.String("cert", "", "client certificate")
	key := flag.String("key", "", "key of the client certificate")
	user := flag.String("user", "", "name to log in with")
	passwordFile := flag.String("password", "", "file with the password of -user")
	duration := flag.Duration("duration", 5*time.Second, "how long watch, keepalive, relogin and history run")
	output := flag.String("output", "", "output file of the history command")
	flag.Parse()
	name := flag.Arg(0)
	command, known := commands[name]
	if !known {
		fail("unknown command %q", name)
	}

	config := clientv3.Config{
		Endpoints:   strings.Split(*endpoints, ","),
		TLS:         loadTLS(*caFile, *certificate, *key),
		DialTimeout: 5 * time.Second,
		Logger:      zap.NewNop(),
	}
	if *user != "" {
		secret, err := os.ReadFile(*passwordFile)
		must("cannot read -password", err)
		config.Username, config.Password = *user, string(secret)
	}
	client, err := clientv3.New(config)
	must("cannot create a client", err)
	defer client.Close()

	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout+*duration)
	defer cancel()
	state := &check{client: client, config: config, prefix: "check/" + name + "/", duration: *duration, output: *output}
	start := time.Now()
	command(ctx, state)
	line, _ := json.Marshal(map[string]any{
		"command": name,
		"checks":  state.assertions,
		"seconds": time.Since(start).Seconds(),
	})
	fmt.Println(string(line))
}
