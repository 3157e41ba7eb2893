// Package embed replaces etcd's package of that name, which kube-apiserver's tests use to start
// etcd. It runs the server under test as a child process. It defines only what those tests use, so
// a test that needs a new setting fails to compile.
package embed

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"
)

const startTimeout = time.Minute

type Config struct {
	Name, Dir, InitialCluster             string
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ListenClientUrls, AdvertiseClientUrls []url.URL
	ClientTLSInfo                         transport.TLSInfo
	UnsafeNoFsync                         bool
	QuotaBackendBytes                     int64
	WatchProgressNotifyInterval           time.Duration
	// Unused: a child process cannot write to the test's in-process logger.
	ZapLoggerBuilder *zap.Logger
}

func NewConfig() *Config { return &Config{Name: "default"} }

func NewZapLoggerBuilder(logger *zap.Logger) *zap.Logger { return logger }

func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + c.AdvertisePeerUrls[0].String()
}

// Etcd is a running server. It also stands in for etcd's server and cluster objects.
type Etcd struct {
	Server  *Etcd
	config  *Config
	process *exec.Cmd
	ready   chan struct{}
	closed  atomic.Bool
	exited  chan struct{}
	err     chan error
}

// StartEtcd starts a server and waits until it is ready.
func StartEtcd(c *Config) (*Etcd, error) {
	process := exec.Command(os.Getenv("CONFORMANCE_SERVER"),
		"--name="+c.Name,
		"--data-dir="+c.Dir,
		"--initial-cluster="+c.InitialCluster,
		"--listen-peer-urls="+types.URLs(c.ListenPeerUrls).String(),
		"--initial-advertise-peer-urls="+types.URLs(c.AdvertisePeerUrls).String(),
		"--listen-client-urls="+types.URLs(c.ListenClientUrls).String(),
		"--advertise-client-urls="+types.URLs(c.AdvertiseClientUrls).String(),
		"--cert-file="+c.ClientTLSInfo.CertFile,
		"--key-file="+c.ClientTLSInfo.KeyFile,
		"--trusted-ca-file="+c.ClientTLSInfo.TrustedCAFile,
		fmt.Sprint("--unsafe-no-fsync=", c.UnsafeNoFsync),
		fmt.Sprint("--quota-backend-bytes=", c.QuotaBackendBytes),
		fmt.Sprint("--watch-progress-notify-interval=", c.WatchProgressNotifyInterval),
	)
	log, err := process.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := process.Start(); err != nil {
		return nil, err
	}
	e := &Etcd{config: c, process: process, ready: make(chan struct{}), exited: make(chan struct{}), err: make(chan error, 1)}
	e.Server = e
	go e.supervise(log)
	select {
	case <-e.ready:
		return e, nil
	case err := <-e.err:
		return nil, err
	case <-time.After(startTimeout):
		e.Close()
		return nil, errors.New("the server did not become ready")
	}
}

// supervise reads the log until the server exits, and reports an exit that Close did not cause.
func (e *Etcd) supervise(log io.Reader) {
	defer close(e.exited)
	defer close(e.err)
	markReady := sync.OnceFunc(func() { close(e.ready) })
	var lastLine string
	for lines := bufio.NewScanner(log); lines.Scan(); {
		if lastLine = lines.Text(); strings.Contains(lastLine, "ready to serve client requests") {
			markReady()
		}
	}
	status := e.process.Wait()
	switch {
	case e.closed.Load():
	case strings.Contains(lastLine, syscall.EADDRINUSE.Error()):
		// The tests retry with other ports when they get this error.
		e.err <- syscall.EADDRINUSE
	default:
		e.err <- fmt.Errorf("the server exited (%v): %s", status, lastLine)
	}
}

func (e *Etcd) Close() {
	e.closed.Store(true)
	_ = e.process.Process.Kill()
	<-e.exited
}

func (e *Etcd) Stop()                        { e.Close() }
func (e *Etcd) Err() <-chan error            { return e.err }
func (e *Etcd) ReadyNotify() <-chan struct{} { return e.ready }
func (e *Etcd) Cluster() *Etcd               { return e }
func (e *Etcd) ClientURLs() []string         { return types.URLs(e.config.AdvertiseClientUrls).StringSlice() }
