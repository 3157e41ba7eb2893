package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

const (
	gigabyteBytes   = 1e9
	smallValueBytes = 100

	writeInterval      = 10 * time.Millisecond
	compactionInterval = 5 * time.Minute
	// Even a short run with a small store has a compaction.
	firstCompaction = 30 * time.Second
	// Longer than the server's own timeout of 7 s, so that a failed write has the server's error.
	writeTimeout = 10 * time.Second
	// Each write also creates one key under this prefix, which shows later that it was not lost.
	receiptPrefix = "receipts/"

	// MetaStore must serve this soon after a restart. etcd is only measured, for at most this long.
	restartTarget, etcdRestartTimeout = 10 * time.Second, 15 * time.Minute
)

// dataSet describes the keys that a large store is loaded with.
type dataSet struct {
	name             string
	keys, valueBytes int
}

func selectedDataSet() dataSet {
	if *smallKeys > 0 {
		return dataSet{fmt.Sprintf("%d keys with values of %d bytes", *smallKeys, smallValueBytes), *smallKeys, smallValueBytes}
	}
	pods := int(*storeGigabytes * gigabyteBytes / podBytes)
	return dataSet{fmt.Sprintf("%g GB in %d Pods", *storeGigabytes, pods), pods, podBytes}
}

func (d dataSet) put(i int) clientv3.Op {
	return clientv3.OpPut(podKey(i), objectValue(d.valueBytes, time.Now()))
}

// checkDiskSpace exits unless there is room for a number of uncompressed copies of the data.
func (d dataSet) checkDiskSpace(copies float64) {
	const keyAndIndexBytes, raftLogBytes = 200, 2 * gigabyteBytes
	needed := copies*float64(d.keys)*float64(d.valueBytes+keyAndIndexBytes) + raftLogBytes

	var disk unix.Statfs_t
	check(unix.Statfs(*dataRoot, &disk))
	if free := float64(disk.Bavail) * float64(disk.Bsize); free < needed {
		log.Fatalf("%s has %.0f GB free, but this run needs %.0f GB; choose another disk with METASTORE_BENCH_DATA, or a smaller store",
			*dataRoot, free/gigabyteBytes, needed/gigabyteBytes)
	}
}

// largeStore runs the operations whose work grows with the data. tests/bench/large-store.sh says
// what it checks.
type largeStore struct {
	*retryingCluster
	data dataSet

	// requests counts the client's requests of the current step.
	requests atomic.Pointer[stepRequests]
	// term and transfers are the leadershipCounts at the end of the previous step.
	term      int
	transfers map[*member]int
	// compactions counts the client's successful compactions.
	compactions atomic.Int64
	// acknowledged has the receipt of each acknowledged write.
	acknowledged sync.Map
	// toolCgroup is the memory cgroup of the tool that is running, or nil.
	toolCgroup atomic.Pointer[string]
}

// stepRequests describes the requests that were sent during one step, whenever they ended.
type stepRequests struct {
	latency          histogram
	inFlight, failed atomic.Int64
}

func runLargeStore(servers []server) {
	data := selectedDataSet()
	if len(servers) != 1 || data.keys < 1 || *memoryLimit <= 0 {
		log.Fatal("-large-store requires one server, a positive size and -memory-limit")
	}
	// The client shares the cores with the servers, so trade memory for fewer garbage collections.
	debug.SetGCPercent(400)

	s, flags, run := servers[0], []string{"--log-level=info"}, (*largeStore).maintain
	if s.isBaseline {
		data.checkDiskSpace(2)
		// Only a restart is limited, so that etcd gets as far as that.
		limit := *memoryLimit
		*memoryLimit = 0
		run = func(l *largeStore) { l.restartEtcd(limit) }
	} else {
		// Compressed, the members take about one copy together, and the backup and its restore half
		// of one. The snapshot file takes another.
		data.checkDiskSpace(2.75)
		flags = append(flags, "--scrub-bytes-per-second=0")
	}

	withCluster(s, "the large store", flags, func(c *cluster) {
		retryLog := log.New(must(os.Create(filepath.Join(c.dir, "retries.log"))), "", log.Ltime)
		run(&largeStore{retryingCluster: c.withRetries(30*time.Minute, retryLog), data: data})
	})
}

func (l *largeStore) describeConditions() string {
	disk := "no limit for the disk"
	if *diskLimit > 0 {
		disk = fmt.Sprintf("%d MB/s for each member's disk", *diskLimit)
	}
	return l.data.name + ", " + disk
}

// maintain prints one row for each step.
func (l *largeStore) maintain() {
	fmt.Printf("| Step (%s) | Seconds | p99, max ms | Failed writes | Leadership transfers | Elections |"+
		" Peak memory of a member, MiB | Of the tool, MiB | Notes |\n|---|--:|--:|--:|--:|--:|--:|--:|---|\n", l.describeConditions())

	l.requests.Store(&stepRequests{})
	l.term, l.transfers = l.leadershipCounts()
	l.step("load", mayInterrupt, l.loadAll)
	l.withClient(func() {
		l.step("rest for a minute", mustNotInterrupt, func() string { l.sleep(time.Minute); return "" })
		l.step("read random keys", mustNotInterrupt, l.readRandomKeys)
		l.step("kill the leader", mayInterrupt, l.killLeader)

		follower, _ := l.findMember(false)
		l.step("back up", mustNotInterrupt, func() string { return l.backUp(follower) })
		l.step("verify the backup", mustNotInterrupt, l.verifyBackup)

		l.step("compare hashes", mustNotInterrupt, l.compareHashes)
		l.step("scrub", mustNotInterrupt, func() string { return l.control(follower, "scrub") })
		l.step("defragment", mustNotInterrupt, func() string { return l.control(follower, "defrag") })

		l.step("replace a member", mayInterrupt, func() string { return l.replaceWithOneSnapshot(follower) })
	})
	l.step("check the data", mustNotInterrupt, l.checkData)
}

// interruptions says whether a step may make writes fail, or cost the cluster its leader.
type interruptions bool

const mayInterrupt, mustNotInterrupt interruptions = true, false

// step runs an action, and prints its row with the action's notes. A step that has interrupted the
// client fails the benchmark, but the remaining steps still run.
func (l *largeStore) step(name string, allowed interruptions, action func() (notes string)) {
	log.Print(name)
	start, notes := time.Now(), ""
	memberPeak, toolPeak := 0.0, 0.0
	sampleMemory := func() { memberPeak, toolPeak = max(memberPeak, l.memoryBytes()), max(toolPeak, l.toolMemoryBytes()) }
	l.withBackground(50*time.Millisecond, sampleMemory, func() { notes = action() })
	elapsed := time.Since(start)

	// A write that is stuck now must not be excused by the next step. Each has a timeout.
	requests := l.requests.Swap(&stepRequests{})
	for requests.inFlight.Load() > 0 {
		l.sleep(writeInterval)
	}

	// A transfer starts a new term too. The counters of a restarted member begin again at zero.
	term, transfersAfter := l.leadershipCounts()
	transfers := 0
	for m, count := range transfersAfter {
		transfers += max(count-l.transfers[m], 0)
	}
	elections, failedWrites := max(term-l.term-transfers, 0), requests.failed.Load()
	l.term, l.transfers = term, transfersAfter
	if allowed == mustNotInterrupt && (elections > 0 || failedWrites > 0) {
		failed, notes = true, "**interrupted the client** "+notes
	}

	if toolPeak == 0 {
		toolPeak = math.NaN()
	}
	p99, slowest := requests.latency.sample.drain()
	fmt.Printf("| %s | %s | %s, %s | %d | %d | %d | %s | %s | %s |\n", name, formatNumber(elapsed.Seconds()), formatNumber(p99),
		formatNumber(slowest), failedWrites, transfers, elections, formatNumber(memberPeak/mebibyte), formatNumber(toolPeak/mebibyte), notes)
}

// leadershipCounts returns the Raft term, and how often each member has transferred the leadership.
func (l *largeStore) leadershipCounts() (term int, transfers map[*member]int) {
	transfers = map[*member]int{}
	for _, m := range l.members {
		l.eventually("status", shortTimeout, func(ctx context.Context) { term = max(term, int(must(l.Status(ctx, m.clientURL)).RaftTerm)) })
		transfers[m] = l.metric(m, "metastore_slow_leader_transfers_total")
	}
	return term, transfers
}

// loadAll writes as fast as the members accept, and so it retries requests that they reject.
func (l *largeStore) loadAll() string {
	batch := min(128, (512<<10)/l.data.valueBytes)
	batches := (l.data.keys + batch - 1) / batch
	l.parallel(batches, 4, func(n int) {
		var puts []clientv3.Op
		for i := n * batch; i < min((n+1)*batch, l.data.keys); i++ {
			puts = append(puts, l.data.put(i))
		}
		l.eventually("load", time.Minute, func(ctx context.Context) { must(l.Txn(ctx).Then(puts...).Commit()) })
		if n%max(batches/10, 1) == 0 {
			log.Printf("loaded %d %%", 100*n/batches)
		}
	})
	return fmt.Sprintf("%.1f GB of store files", l.storeBytes()/gigabyteBytes)
}

// withClient overwrites random keys at a steady rate, and compacts the history, during an action. A
// latency starts when the write was due, so a stall also counts for the writes that it delayed.
func (l *largeStore) withClient(action func()) {
	var requests sync.WaitGroup
	defer requests.Wait()

	request := func(what string, send func(context.Context) error) {
		step := l.requests.Load()
		step.inFlight.Add(1)
		requests.Go(func() {
			defer step.inFlight.Add(-1)
			ctx, cancel := context.WithTimeout(l.ctx, writeTimeout)
			defer cancel()
			if err := send(ctx); err != nil {
				step.failed.Add(1)
				l.retryLog.Printf("%s failed: %v", what, err)
			}
		})
	}
	write := func(receipt string, due time.Time) {
		latency := &l.requests.Load().latency
		request("a write", func(ctx context.Context) error {
			_, err := l.Txn(ctx).Then(l.data.put(rand.IntN(l.data.keys)), clientv3.OpPut(receipt, "")).Commit()
			latency.add(time.Since(due))
			if err == nil {
				l.acknowledged.Store(receipt, true)
			}
			return err
		})
	}
	compact := func(ctx context.Context) error {
		latest, err := l.Get(ctx, "none")
		if err == nil {
			_, err = l.Compact(ctx, latest.Header.Revision)
		}
		if err == nil {
			l.compactions.Add(1)
		}
		return err
	}

	start, writes := time.Now(), 0
	sendDueRequests := func() {
		for ; time.Duration(writes)*writeInterval <= time.Since(start); writes++ {
			sinceStart := time.Duration(writes) * writeInterval
			write(key(receiptPrefix, writes), start.Add(sinceStart))
			if sinceStart%compactionInterval == firstCompaction {
				request("a compaction", compact)
			}
		}
	}
	l.withBackground(time.Millisecond, sendDueRequests, action)
}

// readRandomKeys measures reads that the caches cannot serve. They are serializable, so that they
// do not wait for the client's writes.
func (l *largeStore) readRandomKeys() string {
	latencies := make([]float64, 10_000)
	l.parallel(len(latencies), 4, func(i int) {
		start := time.Now()
		expect("keys read", len(must(l.Get(l.ctx, podKey(rand.IntN(l.data.keys)), clientv3.WithSerializable())).Kvs), 1)
		latencies[i] = milliseconds(time.Since(start))
	})
	return fmt.Sprintf("%d gets by 4 clients: p50 %s ms, p99 %s ms", len(latencies),
		formatNumber(quantile(latencies, 0.5)), formatNumber(quantile(latencies, 0.99)))
}

func (l *largeStore) killLeader() string {
	leader, _ := l.findMember(true)
	elapsed, err := l.killAndRestart(leader, restartTarget)
	check(err)

	l.waitHealthy()
	return fmt.Sprintf("serves %.1f s after its restart", elapsed.Seconds())
}

// killAndRestart returns the time from a member's start to its first linearizable read. The member
// starts with none of its files in the page cache, as after a reboot.
func (l *largeStore) killAndRestart(m *member, timeout time.Duration) (time.Duration, error) {
	l.stop(m, syscall.SIGKILL)
	evictFromPageCache(l.dataDir(m))

	start := time.Now()
	l.start(m, "existing")
	client := l.connectTo(m)
	defer client.Close()
	for {
		ctx, cancel := context.WithTimeout(l.ctx, time.Second)
		_, err := client.Get(ctx, podKey(0))
		cancel()

		switch elapsed := time.Since(start); {
		case l.ctx.Err() != nil:
			return elapsed, context.Cause(l.ctx)
		case elapsed > timeout:
			return elapsed, fmt.Errorf("%s does not serve %v after its restart", m.name, timeout)
		case err == nil:
			return elapsed, nil
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func evictFromPageCache(dir string) {
	check(filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		file := must(os.Open(path))
		defer file.Close()

		// The kernel keeps pages that it has not written yet.
		check(file.Sync())
		return unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)
	}))
}

// runTool runs one of MetaStore's tools within the members' memory limit, and at a low priority,
// because in production it would have a machine of its own. It returns the tool's output.
func (l *largeStore) runTool(environment []string, name string, args ...string) string {
	cgroups := createCgroups(filepath.Base(l.dir)+"tool", 0)
	l.toolCgroup.Store(&cgroups[0])
	defer func() {
		l.toolCgroup.Store(nil)
		for _, cgroup := range cgroups {
			os.Remove(cgroup)
		}
	}()

	line := inCgroups(cgroups, append([]string{"nice", "ionice", "--class=best-effort", "--classdata=7", filepath.Join(*largeStoreTools, name)}, args...))
	command := exec.CommandContext(l.ctx, line[0], line[1:]...)
	command.Env = append(os.Environ(), environment...)
	// The tool's own subprocesses keep its output open after it has been killed.
	command.WaitDelay = time.Second
	output, err := command.CombinedOutput()
	if err != nil {
		panic(fmt.Sprintf("%s %s: %v: %s", name, strings.Join(args, " "), err, output))
	}
	return string(output)
}

// toolMemoryBytes is the anonymous resident memory of the running tool and its subprocesses.
func (l *largeStore) toolMemoryBytes() (total float64) {
	cgroup := l.toolCgroup.Load()
	if cgroup == nil {
		return 0
	}
	// The cgroup is gone if the tool has just ended.
	pids, _ := os.ReadFile(filepath.Join(*cgroup, "cgroup.procs"))
	for _, pid := range strings.Fields(string(pids)) {
		total += statusBytes(must(strconv.Atoi(pid)), "RssAnon")
	}
	return total
}

func (l *largeStore) control(m *member, command string) string {
	l.runTool(nil, "metastorectl", "--endpoints", m.clientURL, command)
	return fmt.Sprintf("%.1f GB of store files", diskUsage(filepath.Join(l.dataDir(m), l.server.storeDir))/gigabyteBytes)
}

func (l *largeStore) backupDir() string { return filepath.Join(l.dir, "backups") }

// runAgent runs a command of the operator's agent as its Job would, with a PVC as the backup store.
// It decodes the agent's report, and returns its log.
func (l *largeStore) runAgent(command, endpoint string, report any) string {
	scratch, reportFile := filepath.Join(l.dir, "scratch"), filepath.Join(l.dir, command+".json")
	check(os.MkdirAll(scratch, 0o700))
	defer os.RemoveAll(scratch)

	settings := must(json.Marshal(map[string]any{
		"store": map[string]any{"pvc": map[string]any{"claimName": "backups"}}, "artifact": "large.db.zst",
		"cluster": "large", "endpoint": endpoint, "scratchDirectory": scratch,
	}))
	output := l.runTool([]string{
		"METASTORE_AGENT_SETTINGS=" + string(settings),
		"RUST_LOG=info",
		"METASTORE_BACKUP_DIRECTORY=" + l.backupDir(),
		"METASTORE_TERMINATION_LOG=" + reportFile,
		"METASTORE_UTILITY=" + filepath.Join(*largeStoreTools, "metastoreutl"),
	}, "metastore-operator", "agent", command)
	check(json.Unmarshal(must(os.ReadFile(reportFile)), report))
	return output
}

func (l *largeStore) backUp(m *member) string {
	check(os.Mkdir(l.backupDir(), 0o700))
	l.cleanUp = func() { os.RemoveAll(l.backupDir()) }

	var report struct{ SizeBytes float64 }
	if output := l.runAgent("backup", m.clientURL, &report); strings.Contains(output, "taking another snapshot") {
		panic("the backup needed more than one attempt: " + output)
	}
	return fmt.Sprintf("%.1f GB compressed", report.SizeBytes/gigabyteBytes)
}

func (l *largeStore) verifyBackup() string {
	defer os.RemoveAll(l.backupDir())

	var report struct {
		IsCompared     bool
		RestoreSeconds int
		Message        string
	}
	if l.runAgent("verify", "", &report); !report.IsCompared {
		panic("the backup was not verified: " + report.Message)
	}
	return fmt.Sprintf("the restore took %d s", report.RestoreSeconds)
}

// compareHashes makes all members hash the same revision at the same time.
func (l *largeStore) compareHashes() string {
	// Hashes are comparable only if no compaction comes between the requests, which is rare.
	for range 3 {
		revision := l.revision()
		responses, errs := make([]*clientv3.HashKVResponse, len(l.members)), make([]error, len(l.members))
		l.parallel(len(l.members), len(l.members), func(i int) {
			// A linearizable read waits until the member has applied the revision.
			must(l.memberClients[l.members[i]].Get(l.ctx, "none"))
			responses[i], errs[i] = l.HashKV(l.ctx, l.members[i].clientURL, revision)
		})

		compactRevisions, hashes := map[int64]bool{}, map[uint32]bool{}
		for i, response := range responses {
			if errs[i] != rpctypes.ErrCompacted {
				check(errs[i])
				compactRevisions[response.CompactRevision], hashes[response.Hash] = true, true
			}
		}
		if errors.Join(errs...) == nil && len(compactRevisions) == 1 {
			expect("distinct hashes", len(hashes), 1)
			return "equal"
		}
	}
	panic("the members' hashes were never comparable")
}

func (l *largeStore) replaceWithOneSnapshot(m *member) string {
	l.expectNoCorruption(m)
	l.replace(m)
	l.waitHealthy()

	// A member reports each of these counters only once it is above zero.
	metrics := httpGet(l.ctx, m.clientURL+"/metrics")
	if strings.Contains(metrics, "\netcd_network_snapshot_receive_failures{") {
		panic("a snapshot transfer has failed")
	}
	if !strings.Contains(metrics, "\netcd_network_snapshot_receive_success{") {
		return "no snapshot, because the leader still had its whole log"
	}
	expect("snapshots received", l.metric(m, "etcd_network_snapshot_receive_success"), 1)
	return "one snapshot"
}

// expectNoCorruption fails if a check has raised a false alarm, which the repair would hide.
func (l *largeStore) expectNoCorruption(m *member) {
	expect("corruptions detected by "+m.name, l.metric(m, corruptionsMetric), 0)
	expect("hash mismatches on "+m.name, l.metric(m, "metastore_hash_mismatches_total"), 0)
}

// checkData checks that each member has all loaded keys and all acknowledged writes.
func (l *largeStore) checkData() string {
	acknowledged := 0
	for range l.acknowledged.Range {
		acknowledged++
	}
	if acknowledged == 0 || l.compactions.Load() == 0 {
		panic("the client has not both written and compacted")
	}

	for _, m := range l.members {
		client := l.memberClients[m]
		expect("keys on "+m.name, int(must(client.Get(l.ctx, podPrefix, withPrefix, clientv3.WithCountOnly())).Count), l.data.keys)

		found := 0
		for _, receipt := range must(client.Get(l.ctx, receiptPrefix, withPrefix)).Kvs {
			if _, ok := l.acknowledged.Load(string(receipt.Key)); ok {
				found++
			}
		}
		expect("acknowledged writes on "+m.name, found, acknowledged)
		l.expectNoCorruption(m)
	}
	return fmt.Sprintf("each member has all %d acknowledged writes; after %d compactions, the hashes are %s", acknowledged, l.compactions.Load(), l.compareHashes())
}

// restartEtcd prints etcd's memory and its time to restart, first without a memory limit and then
// with one. If etcd fails with the limit, that is a result, and no failure of the benchmark.
func (l *largeStore) restartEtcd(limit int) {
	fmt.Printf("| etcd (%s) | Seconds | Peak anonymous memory, MiB | Peak with mapped files, MiB | Notes |\n|---|--:|--:|--:|---|\n", l.describeConditions())
	m := l.members[0]
	measure := func(name string, action func() (notes string)) {
		log.Print(name)
		start, notes, anonymous, resident := time.Now(), "", 0.0, 0.0
		sampleMemory := func() { anonymous, resident = max(anonymous, l.memoryBytes()), max(resident, l.largest("VmRSS")) }
		l.withBackground(50*time.Millisecond, sampleMemory, func() { notes = action() })
		fmt.Printf("| %s | %s | %s | %s | %s |\n", name, formatNumber(time.Since(start).Seconds()), formatNumber(anonymous/mebibyte), formatNumber(resident/mebibyte), notes)
	}
	restart := func() string {
		elapsed, err := l.killAndRestart(m, etcdRestartTimeout)
		if err != nil {
			return err.Error()
		}
		return fmt.Sprintf("serves %.0f s after its restart", elapsed.Seconds())
	}

	// The benchmark has failed if it ends before the restart with the limit.
	failed = true
	measure("load", l.loadAll)
	l.stop(m, syscall.SIGKILL)
	measure("restart without a memory limit", restart)
	check(context.Cause(l.ctx))

	l.stop(m, syscall.SIGKILL)
	*memoryLimit = limit
	failed = false
	measure(fmt.Sprintf("restart in %d MiB", limit), restart)
}
