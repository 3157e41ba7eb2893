package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"math"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	healthyPeriod   = 10 * time.Second
	requestInterval = 20 * time.Millisecond
	requestTimeout  = 10 * time.Second
	// proxyAddress is the source of the connections that the proxies of the faulty member open.
	proxyAddress = "127.0.0.9"
)

// machineFault is a fault that is injected into the first member's machine.
type machineFault struct {
	name  string
	roles []string
	// grace is the time within which the cluster must have reacted. With 0, it must not react.
	grace time.Duration
	// movesLeader means that the member must transfer leadership. It keeps serving its clients, so
	// only requests to the other members are measured.
	movesLeader bool
	// inject starts the fault, and returns a function that ends it.
	inject func(*machine) (heal func())
}

var (
	bothRoles     = []string{"leader", "follower"}
	onlyLeader    = []string{"leader"}
	machineFaults = []machineFault{
		{"slow-syncs", bothRoles, 0, false, (*machine).slowSyncs},
		{"frozen-disk", bothRoles, 15 * time.Second, false, (*machine).freezeDisk},
		{"two-iops", bothRoles, 15 * time.Second, false, (*machine).throttleDisk},
		{"starved", onlyLeader, 30 * time.Second, true, (*machine).starve},
		{"slow-links", onlyLeader, 30 * time.Second, true, (*machine).delayLinks},
		{"lossy-links", onlyLeader, 30 * time.Second, true, (*machine).dropPackets},
		{busyMachine, onlyLeader, 0, false, (*machine).occupyCores},
	}
)

// busyMachine affects all members alike, so nothing may react to it.
const busyMachine = "busy-machine"

// The measures of the degraded benchmark, and MetaStore's targets for them.
var (
	addedLatency   = row{"added p90, after the grace period", "ms"}
	worstLatency   = row{"p90 of the worst five seconds after the grace period", "ms"}
	lateFailures   = row{"failed requests after the grace period", ""}
	ledFor         = row{"stays the leader for", "s"}
	lostData       = row{"writes, events and leases lost", ""}
	falseReactions = row{"false alarms (elections, or a member that stopped serving)", ""}

	degradedTargets = map[row]float64{addedLatency: 20, worstLatency: 1000, lateFailures: 0, ledFor: 30, lostData: 0, falseReactions: 0}
)

func degradedWorkloads() (result []workload) {
	for _, s := range machineFaults {
		for _, role := range s.roles {
			name := s.name + "/" + role
			result = append(result, workload{name: name, run: func(c *cluster, _ int) { c.degrade(name, s, role == "leader") }})
		}
	}
	return result
}

// machine is the disk and the network of the faulty member.
type machine struct {
	*cluster
	faulty   *member
	isLeader bool
	// delay is the one-way delay of its links.
	delay atomic.Int64
	// isPaused stops the load while a fault is being set up.
	isPaused atomic.Bool
}

func (m *machine) run(name string, args ...string) {
	check(runCommand(context.Background(), name, args...))
}

func (m *machine) iptables(format string, args ...any) {
	m.run("iptables", strings.Fields("--wait 60 "+fmt.Sprintf(format, args...))...)
}

// prepareMachine gives the first member a disk of its own, and routes its links through proxies.
func (c *cluster) prepareMachine() {
	m := &machine{cluster: c, faulty: c.members[0]}
	c.machine = m

	image, dir := filepath.Join(c.dir, "disk"), c.dataDir(m.faulty)
	check(os.Mkdir(dir, 0o700))
	m.run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image, "8G")
	m.run("mount", "-o", "loop", image, dir)
	c.cleanUp = func() {
		m.run("umount", dir)
		check(os.Remove(image))
		m.iptables("-t nat --flush")
	}

	for _, to := range c.members {
		target := must(url.Parse(to.peerURL))
		proxyPort := m.startProxy(target.Host)
		for _, from := range c.members {
			if (from == m.faulty) != (to == m.faulty) {
				m.iptables("-t nat -A OUTPUT -p tcp --dport %s -m owner --gid-owner %d -j REDIRECT --to-ports %d", target.Port(), c.groupID(from), proxyPort)
			}
		}
	}
}

// startProxy forwards connections to target with the delay of the links, and returns its port. Not
// every kernel has netem.
func (m *machine) startProxy(target string) int {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	context.AfterFunc(m.ctx, func() { listener.Close() })
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(proxyAddress)}}

	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			go func() {
				server, err := dialer.Dial("tcp", target)
				if err != nil {
					client.Close()
					return
				}
				go m.forward(client, server)
				m.forward(server, client)
			}()
		}
	}()
	return listener.Addr().(*net.TCPAddr).Port
}

func (m *machine) forward(from io.Reader, to io.WriteCloser) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, 4096)
	defer close(chunks)
	go func() {
		defer to.Close()
		for next := range chunks {
			time.Sleep(time.Until(next.due))
			// After an error, the other direction closes the source.
			to.Write(next.data)
		}
	}()

	buffer := make([]byte, 64<<10)
	for length, err := from.Read(buffer); err == nil; length, err = from.Read(buffer) {
		chunks <- chunk{append([]byte(nil), buffer[:length]...), time.Now().Add(time.Duration(m.delay.Load()))}
	}
}

// slowSyncs restarts the member under strace. Attaching to it would slow all its system calls.
func (m *machine) slowSyncs() func() {
	// Under load, etcd cannot move the leadership to a member with slow syncs.
	m.isPaused.Store(true)
	defer m.isPaused.Store(false)
	time.Sleep(time.Second)

	m.stop(m.faulty, syscall.SIGTERM)
	m.faulty.wrapper = strings.Fields("strace --daemonize --follow-forks --seccomp-bpf --quiet=all --output=/dev/null " +
		"--trace=fsync,fdatasync --inject=fsync,fdatasync:delay_exit=400000")
	m.start(m.faulty, "existing")
	m.assignRole()
	// gRPC reconnects with a backoff.
	time.Sleep(2 * time.Second)
	return func() {}
}

func (m *machine) freezeDisk() func() {
	m.run("fsfreeze", "--freeze", m.dataDir(m.faulty))
	return func() { m.run("fsfreeze", "--unfreeze", m.dataDir(m.faulty)) }
}

func (m *machine) throttleDisk() func() {
	device := strings.TrimSpace(string(must(exec.Command("mountpoint", "--fs-devno", m.dataDir(m.faulty)).Output())))
	write := func(dir, name string, value any) {
		check(os.WriteFile(filepath.Join(dir, name), fmt.Append(nil, value), 0o644))
	}

	const parent, file = "/sys/fs/cgroup/blkio", "blkio.throttle.write_iops_device"
	if _, err := os.Stat(parent); err != nil {
		// With cgroup v2, the member has to stay in the cgroup that limits its memory.
		cgroup := filepath.Join("/sys/fs/cgroup", filepath.Base(m.dir)+m.faulty.name)
		write(cgroup, "io.max", device+" wiops=2")
		return func() { write(cgroup, "io.max", device+" wiops=max") }
	}

	cgroup := filepath.Join(parent, filepath.Base(m.dir))
	check(os.Mkdir(cgroup, 0o755))
	write(cgroup, file, device+" 2")
	write(cgroup, "cgroup.procs", m.faulty.process.Pid)
	return func() {
		write(cgroup, file, device+" 0")
		write(parent, "cgroup.procs", m.faulty.process.Pid)
		check(os.Remove(cgroup))
	}
}

// starve gives the member about 5% of a CPU: it is paused for 400 ms after every 20 ms.
func (m *machine) starve() func() {
	var isHealed atomic.Bool
	var group sync.WaitGroup
	group.Go(func() {
		for process := m.faulty.process; !isHealed.Load(); time.Sleep(20 * time.Millisecond) {
			process.Signal(syscall.SIGSTOP)
			time.Sleep(400 * time.Millisecond)
			process.Signal(syscall.SIGCONT)
		}
	})
	return func() { isHealed.Store(true); group.Wait() }
}

func (m *machine) delayLinks() func() {
	m.delay.Store(int64(100 * time.Millisecond))
	return func() { m.delay.Store(0) }
}

func (m *machine) dropPackets() func() {
	for _, side := range []string{"--source", "--destination"} {
		m.iptables("-A INPUT %s %s -m statistic --mode random --probability 0.2 -j DROP", side, proxyAddress)
	}
	return func() { m.iptables("--flush") }
}

func (m *machine) occupyCores() func() {
	ctx, cancel := context.WithCancel(m.ctx)
	for range 4 * runtime.NumCPU() {
		command := exec.CommandContext(ctx, "yes")
		command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		go command.Run()
	}

	// Routine maintenance must not cause a reaction either.
	var group sync.WaitGroup
	group.Go(func() {
		for round := 0; ctx.Err() == nil; round++ {
			member := m.members[round%len(m.members)]
			_, err := m.Defragment(ctx, member.clientURL)
			if err == nil {
				err = m.discardSnapshot(ctx, member)
			}
			if err != nil && ctx.Err() == nil {
				m.fail(fmt.Errorf("maintenance of %s: %w", member.name, err))
			}
			select {
			case <-ctx.Done():
			case <-time.After(15 * time.Second):
			}
		}
	})
	return func() { cancel(); group.Wait() }
}

func (m *machine) discardSnapshot(ctx context.Context, of *member) error {
	client := m.connectTo(of)
	defer client.Close()
	snapshot, err := client.Snapshot(ctx)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	_, err = io.Copy(io.Discard, snapshot)
	return err
}

func (m *machine) status(of *member) *clientv3.StatusResponse {
	return retry(m.cluster, func(ctx context.Context) (*clientv3.StatusResponse, error) { return m.Status(ctx, of.clientURL) })
}

// assignRole makes the faulty member the leader or a follower.
func (m *machine) assignRole() {
	target := m.status(m.members[map[bool]int{false: 1}[m.isLeader]]).Header.MemberId
	retry(m.cluster, func(ctx context.Context) (any, error) {
		for _, candidate := range m.members {
			if status := m.status(candidate); status.Leader == status.Header.MemberId {
				return m.connectTo(candidate).MoveLeader(ctx, target)
			}
		}
		return nil, fmt.Errorf("there is no leader")
	})
}

// sample is one request.
type sample struct {
	start   time.Time
	latency time.Duration
	failed  bool
}

// recorder sends puts and gets at a fixed rate, and remembers their outcomes.
type recorder struct {
	mutex        sync.Mutex
	samples      []sample
	acknowledged []string
	inFlight     sync.WaitGroup
	sent         int
}

func (r *recorder) send(ctx context.Context, client *clientv3.Client) {
	r.sent++
	put := clientv3.OpPut(key("data/", r.sent), randomValue(256))

	for _, operation := range []clientv3.Op{put, clientv3.OpGet("none")} {
		r.inFlight.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, requestTimeout)
			defer cancel()
			start := time.Now()
			_, err := client.Do(ctx, operation)

			r.mutex.Lock()
			defer r.mutex.Unlock()
			r.samples = append(r.samples, sample{start, time.Since(start), err != nil})
			if err == nil && operation.IsPut() {
				r.acknowledged = append(r.acknowledged, string(operation.KeyBytes()))
			}
		})
	}
}

// between describes the requests that began in a period. A failure counts as a timeout.
func (r *recorder) between(from, to time.Time) (p50, p90, failures float64) {
	var latencies []float64
	for _, s := range r.samples {
		if s.start.Before(from) || !s.start.Before(to) {
			continue
		}
		if s.failed {
			failures, s.latency = failures+1, requestTimeout
		}
		latencies = append(latencies, milliseconds(s.latency))
	}
	return quantile(latencies, 0.5), quantile(latencies, 0.9), failures
}

// degrade measures what clients see while the first member has a fault.
func (c *cluster) degrade(name string, s machineFault, isLeader bool) {
	m := c.machine
	m.isLeader = isLeader
	m.assignRole()
	healthy, client := c.connectTo(c.members[1:]...), c.connect()
	if s.movesLeader {
		client = healthy
	}
	countLosses := c.observeData(healthy)

	var requests recorder
	var begin, end time.Time
	created := time.Now()
	send := func() {
		if !m.isPaused.Load() {
			requests.send(c.ctx, client)
		}
	}
	c.withBackground(requestInterval, send, func() {
		time.Sleep(healthyPeriod)
		heal := sync.OnceFunc(s.inject(m))
		defer heal()

		begin = time.Now()
		m.observeFault(s)
		end = time.Now()

		heal()
		faultyClient := c.connectTo(m.faulty)
		retry(c, func(ctx context.Context) (any, error) { return faultyClient.Put(ctx, "rejoined", "") })
		c.report(row{"recovery time after the fault", "s"}, time.Since(end).Seconds())
	})
	requests.inFlight.Wait()

	usualP50, usualP90, _ := requests.between(created, created.Add(healthyPeriod))
	p50, p90, failures := requests.between(begin.Add(s.grace), end)
	c.report(row{"p50 before the fault", "ms"}, usualP50)
	c.report(row{"p50 after the grace period", "ms"}, p50)
	if s.name != busyMachine {
		c.report(addedLatency, max(0, p90-usualP90))
		worst := 0.0
		for at := begin.Add(s.grace); at.Add(5 * time.Second).Before(end); at = at.Add(time.Second) {
			_, p90, _ := requests.between(at, at.Add(5*time.Second))
			worst = max(worst, p90)
		}
		c.report(worstLatency, worst)
	}
	c.report(lateFailures, failures)
	c.report(lostData, countLosses(requests.acknowledged))

	if *samplesDir != "" {
		var lines []byte
		for offset := -healthyPeriod; offset+time.Second < end.Sub(begin); offset += time.Second {
			at := begin.Add(offset)
			if offset < 0 {
				at = created.Add(healthyPeriod + offset)
			}
			_, p90, _ := requests.between(at, at.Add(time.Second))
			lines = fmt.Appendf(lines, "%.0f,%.2f\n", offset.Seconds(), p90)
		}
		file := strings.ReplaceAll(name, "/", "-") + "-" + c.server.name + ".csv"
		check(os.WriteFile(filepath.Join(*samplesDir, file), lines, 0o644))
	}
}

// observeFault waits for the end of the fault, and reports how the cluster has reacted.
func (m *machine) observeFault(s machineFault) {
	begin, first := time.Now(), m.status(m.members[1])
	led, stallReports := 0.0, 0.0
	for ; time.Since(begin) < *faultDuration && m.ctx.Err() == nil; time.Sleep(time.Second) {
		if m.status(m.members[1]).Leader == first.Leader {
			led = math.Ceil(time.Since(begin).Seconds())
		}
		if s.grace == 0 {
			for _, member := range m.members {
				if strings.Contains(httpGet(m.ctx, member.clientURL+"/metrics"), `metastore_slow_member{reason="storage"} 1`) {
					stallReports++
				}
			}
		}
	}

	elections := float64(m.status(m.members[1]).RaftTerm - first.RaftTerm)
	if s.grace == 0 {
		m.report(falseReactions, elections+stallReports)
		return
	}
	m.report(row{"new terms", ""}, elections)
	if s.movesLeader {
		m.report(ledFor, led)
	}
}

// observeData keeps a lease alive and watches all writes. It returns a function that counts the
// acknowledged writes that were not stored or not watched, plus one if the lease has expired.
func (c *cluster) observeData(client *clientv3.Client) func(acknowledged []string) float64 {
	lease := must(client.Grant(c.ctx, 2*leaseSeconds)).ID
	renewals, renewed := must(client.KeepAlive(c.ctx, lease)), time.Now()
	go func() {
		for range renewals {
			if gap := time.Since(renewed); gap > (2*leaseSeconds-2)*time.Second {
				log.Printf("%s: the lease was not renewed for %v", c.server.name, gap)
			}
			renewed = time.Now()
		}
	}()
	var watched sync.Map
	watch := c.watch(client, "data/", withPrefix)
	go func() {
		for response := range watch {
			for _, event := range response.Events {
				watched.Store(string(event.Kv.Key), true)
			}
		}
	}()

	return func(acknowledged []string) (losses float64) {
		time.Sleep(2 * time.Second)
		stored := map[string]bool{}
		for _, pair := range must(client.Get(c.ctx, "data/", withPrefix, clientv3.WithKeysOnly())).Kvs {
			stored[string(pair.Key)] = true
		}

		for _, key := range acknowledged {
			if _, isWatched := watched.Load(key); !isWatched || !stored[key] {
				log.Printf("%s: %s is stored: %v, and watched: %v", c.server.name, key, stored[key], isWatched)
				losses++
			}
		}
		if must(client.TimeToLive(c.ctx, lease)).TTL < 0 {
			log.Printf("%s: the lease has expired", c.server.name)
			losses++
		}
		return losses
	}
}
