package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

// failed is set once MetaStore has failed a run or missed a target, or a cluster has not started.
var failed bool

type member struct {
	name, clientURL, peerURL string
	process                  *os.Process
	// wrapper is a command that runs the server.
	wrapper []string
	// stopping is closed before a deliberate stop, and exited is closed once the process has
	// exited.
	stopping, exited chan struct{}
}

type cluster struct {
	*clientv3.Client
	server server
	// ctx is canceled on the run's first failure.
	ctx   context.Context
	fail  context.CancelCauseFunc
	dir   string
	flags []string
	// tls is the clients' configuration, or nil for plaintext.
	tls    *tls.Config
	report func(row, float64)
	// endTurn lets the other server's cluster run for a while. It is set for the workloads.
	endTurn func()
	// peakBeforeRestart is the peak resident memory of the members' earlier processes, in bytes.
	peakBeforeRestart float64
	// machine is set with -degraded. cleanUp removes it after the members have exited.
	machine *machine
	cleanUp func()
	// mutex guards the members' processes, because CPU and memory sampling runs concurrently with
	// restarts.
	mutex   sync.Mutex
	members []*member
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// try calls action, and fails the run if it panics.
func (c *cluster) try(action func()) {
	defer func() {
		if cause := recover(); cause != nil {
			c.fail(fmt.Errorf("%v", cause))
		}
	}()
	action()
}

// withCluster calls run with a new cluster. After a failure, it keeps the members' logs and returns
// the cause.
func withCluster(s server, name string, flags []string, run func(*cluster)) error {
	ctx, cancel := context.WithTimeout(context.Background(), *duration+*faultDuration+time.Hour)
	defer cancel()
	c := &cluster{server: s, dir: must(os.MkdirTemp(*dataRoot, "clientv3-bench-")), flags: flags}
	c.ctx, c.fail = context.WithCancelCause(ctx)
	defer c.fail(nil)
	started := false
	c.try(func() {
		scheme, peerScheme := "http://", "http://"
		if slices.Contains(flags, "--auto-tls") {
			scheme, c.tls = "https://", &tls.Config{InsecureSkipVerify: true}
		}
		if slices.Contains(flags, "--client-cert-auth") {
			scheme, peerScheme = "https://", "https://"
			c.enableMutualTLS()
		}
		addresses := freeAddresses(2 * *memberCount)
		for i := range *memberCount {
			c.members = append(c.members, &member{name: fmt.Sprint("m", i), clientURL: scheme + addresses[2*i], peerURL: peerScheme + addresses[2*i+1]})
		}
		if *degraded {
			c.prepareMachine()
		}
		for _, m := range c.members {
			c.start(m, "new")
		}
		c.Client = c.connect()
		c.waitReady()
		started = true
		run(c)
	})
	for _, m := range c.members {
		c.stop(m, syscall.SIGKILL)
	}
	if c.cleanUp != nil {
		c.cleanUp()
	}
	for _, m := range c.members {
		if !s.keepFiles {
			check(os.RemoveAll(c.dataDir(m)))
		}
	}
	if err := context.Cause(c.ctx); err != nil {
		failed = failed || !started || !s.isBaseline
		log.Printf("%s failed on %s: %v; the logs are in %s", name, s.name, err, c.dir)
		return err
	}
	if !s.keepFiles {
		check(os.RemoveAll(c.dir))
	}
	return nil
}

// freeAddresses avoids ephemeral ports, which an outgoing connection could take while a member
// restarts.
func freeAddresses(count int) (addresses []string) {
	for port := 10000 + os.Getpid()%500*20; len(addresses) < count; port++ {
		if listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			addresses = append(addresses, listener.Addr().String())
			listener.Close()
		} else if port > 30000 {
			panic(err)
		}
	}
	return addresses
}

func (c *cluster) dataDir(m *member) string { return filepath.Join(c.dir, m.name) }

func (c *cluster) groupID(m *member) uint32 { return uint32(60000 + slices.Index(c.members, m)) }

// start starts a member with the given --initial-cluster-state. If it exits by itself, the run
// fails.
func (c *cluster) start(m *member, state string) {
	var peers []string
	for _, peer := range c.members {
		peers = append(peers, peer.name+"="+peer.peerURL)
	}
	args := slices.Concat(m.wrapper, []string{
		c.server.binary, "--name", m.name, "--data-dir", c.dataDir(m), "--log-level=error", "--quota-backend-bytes=68719476736",
		"--listen-client-urls", m.clientURL, "--advertise-client-urls", m.clientURL,
		"--listen-peer-urls", m.peerURL, "--initial-advertise-peer-urls", m.peerURL,
		"--initial-cluster", strings.Join(peers, ","), "--initial-cluster-state", state,
	}, c.flags, strings.Fields(c.server.flags))
	cgroups := createCgroups(filepath.Base(c.dir)+m.name, *diskLimit)
	args = inCgroups(cgroups, args)
	output := must(os.OpenFile(c.dataDir(m)+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644))
	defer output.Close()
	command := exec.Command(args[0], args[1:]...)
	if c.server.name == "etcd" && *memoryLimit > 0 {
		// Go's garbage collector does not know the cgroup's limit, so an experienced operator tells
		// it. The remaining tenth is for memory that Go does not manage, such as socket buffers.
		command.Env = append(os.Environ(), fmt.Sprintf("GOMEMLIMIT=%dMiB", *memoryLimit*9/10))
	}
	command.Stdout, command.Stderr = output, output
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if c.server.separateGIDs {
		command.SysProcAttr.Credential = &syscall.Credential{Gid: c.groupID(m)}
	}
	check(command.Start())
	c.mutex.Lock()
	defer c.mutex.Unlock()
	m.process, m.stopping, m.exited = command.Process, make(chan struct{}), make(chan struct{})
	go func() {
		defer close(m.exited)
		err := command.Wait()
		for _, cgroup := range cgroups {
			os.Remove(cgroup)
		}
		select {
		case <-m.stopping:
		default:
			log.Printf("member %s exited: %v", m.name, err)
			c.fail(fmt.Errorf("a member exited (%v)", command.ProcessState))
		}
	}()
}

// createCgroups applies -memory-limit, -cpu-limit and a limit for the disk in MB/s (0 is
// unlimited). It returns the cgroups to join. The one that limits the memory is the first.
func createCgroups(name string, diskMegabytes int) (cgroups []string) {
	limit := func(controller, fileV1, valueV1, fileV2, valueV2 string) error {
		parent, file, value := "/sys/fs/cgroup/"+controller, fileV1, valueV1
		if _, err := os.Stat(parent); err != nil {
			parent, file, value = "/sys/fs/cgroup", fileV2, valueV2
		}
		cgroup := filepath.Join(parent, name)
		check(os.MkdirAll(cgroup, 0o755))
		if !slices.Contains(cgroups, cgroup) {
			cgroups = append(cgroups, cgroup)
		}
		return os.WriteFile(filepath.Join(cgroup, file), []byte(value), 0o644)
	}

	if *memoryLimit > 0 {
		bytes := fmt.Sprint(*memoryLimit << 20)
		check(limit("memory", "memory.limit_in_bytes", bytes, "memory.max", bytes))
		// Swap would let a member exceed the limit. A kernel without swap has no such file.
		if err := limit("memory", "memory.swappiness", "0", "memory.swap.max", "0"); err != nil {
			log.Printf("cannot turn off swap for %s: %v", name, err)
		}
	}
	if *cpuLimit > 0 {
		// Microseconds in each period of 100 ms.
		quota := fmt.Sprint(int(*cpuLimit * 100_000))
		check(limit("cpu", "cpu.cfs_quota_us", quota, "cpu.max", quota))
	}
	if diskMegabytes > 0 {
		device, rate := diskDevice(*dataRoot), diskMegabytes*1_000_000
		valueV1 := fmt.Sprintf("%s %d", device, rate)
		readErr := limit("blkio", "blkio.throttle.read_bps_device", valueV1, "io.max", fmt.Sprintf("%s rbps=%d", device, rate))
		writeErr := limit("blkio", "blkio.throttle.write_bps_device", valueV1, "io.max", fmt.Sprintf("%s wbps=%d", device, rate))
		if err := errors.Join(readErr, writeErr); err != nil {
			log.Printf("this kernel or file system cannot limit the disk, so it runs at its full speed: %v", err)
			*diskLimit = 0
		}
	}
	return cgroups
}

// diskDevice returns the "major:minor" of the disk that holds a path. Cgroups cannot limit a
// partition.
func diskDevice(path string) string {
	var file unix.Stat_t
	check(unix.Stat(path, &file))
	device := fmt.Sprintf("%d:%d", unix.Major(file.Dev), unix.Minor(file.Dev))

	// The directory of a partition is inside that of its disk.
	if disk, err := os.ReadFile("/sys/dev/block/" + device + "/../dev"); err == nil {
		return strings.TrimSpace(string(disk))
	}
	return device
}

// inCgroups returns a command that joins the cgroups, and then runs the given command. The server
// reads its limits at startup, so the process must join them before the exec.
func inCgroups(cgroups, command []string) []string {
	for _, cgroup := range cgroups {
		command = append([]string{"sh", "-c", `echo $$ >"$0/cgroup.procs" && exec "$@"`, cgroup}, command...)
	}
	return command
}

// findMember returns the leader or a follower, and its ID.
func (c *cluster) findMember(wantLeader bool) (*member, uint64) {
	for _, m := range c.members {
		if status := must(c.Status(c.ctx, m.clientURL)); (status.Leader == status.Header.MemberId) == wantLeader {
			return m, status.Header.MemberId
		}
	}
	panic("the cluster has no such member")
}

func (c *cluster) stop(m *member, signal syscall.Signal) {
	c.mutex.Lock()
	process := m.process
	m.process = nil
	c.mutex.Unlock()
	if process != nil {
		close(m.stopping)
		process.Signal(signal)
		defer time.AfterFunc(time.Minute, func() { process.Kill() }).Stop()
		<-m.exited
	}
}

func (c *cluster) restart() {
	c.peakBeforeRestart = c.peakResidentBytes()
	for _, m := range c.members {
		c.stop(m, syscall.SIGTERM)
		c.start(m, "existing")
	}
	c.waitReady()
}

// connect returns a client with its own connection to each member. The client is closed when the
// run ends.
func (c *cluster) connect() *clientv3.Client { return c.connectTo(c.members...) }

func (c *cluster) connectTo(members ...*member) *clientv3.Client {
	reconnect := grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, MaxDelay: time.Second}, MinConnectTimeout: 20 * time.Second}
	config := clientv3.Config{TLS: c.tls, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithConnectParams(reconnect)}}
	for _, m := range members {
		config.Endpoints = append(config.Endpoints, m.clientURL)
	}
	client := must(clientv3.New(config))
	context.AfterFunc(c.ctx, func() { client.Close() })
	return client
}

func (c *cluster) waitReady() {
	for _, m := range c.members {
		retry(c, func(ctx context.Context) (any, error) { return c.Status(ctx, m.clientURL) })
	}
	retry(c, func(ctx context.Context) (any, error) { return c.Get(ctx, "ready") })
}

// retry repeats a request until it succeeds, for at most five minutes.
func retry[T any](c *cluster, request func(context.Context) (T, error)) T {
	for deadline := time.Now().Add(5 * time.Minute); ; time.Sleep(50 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(c.ctx, 2*time.Second)
		response, err := request(ctx)
		cancel()
		if err == nil || c.ctx.Err() != nil || time.Now().After(deadline) {
			return must(response, err)
		}
	}
}
