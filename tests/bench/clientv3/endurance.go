package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"math"
	"math/rand"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const (
	// The live data is 64 MiB at every revision.
	churnPrefix, churnKeys, churnBytes = "churn/", 16384, 4096

	// The run fails if a load generator or a recovery makes no progress for this long.
	progressTimeout = 3 * time.Minute
	// Timeouts of one attempt: for small requests, and for those that read the whole store.
	shortTimeout, longTimeout = 5 * time.Second, 2 * time.Minute
)

// endurance runs a mixed load with random faults. tests/e2e/endurance/run.sh describes its output
// files.
type endurance struct {
	*retryingCluster
	// random is used only to choose faults, so that the same seed gives the same sequence of
	// faults.
	random  *rand.Rand
	begin   time.Time
	latency histogram
	// expectedCorruptions holds the expected value of each member's corruption counter, given the
	// faults injected so far.
	expectedCorruptions map[*member]int
}

func runEndurance() {
	s := server{name: "MetaStore", binary: *metastoreBinary, flags: *metastoreFlags, keepFiles: true, separateGIDs: true}
	withCluster(s, "the endurance test", []string{"--log-level=info"}, func(c *cluster) {
		e := &endurance{
			retryingCluster:     c.withRetries(progressTimeout, log.New(createOutput("retries.log"), "", log.Ltime)),
			random:              rand.New(rand.NewSource(*enduranceSeed)),
			expectedCorruptions: map[*member]int{},
		}
		c.load(churnPrefix, churnKeys, churnBytes)
		e.begin = time.Now()
		tasks := []func(){e.recordHistory, e.churn, e.expireLeases, e.contendForLock, e.contendForLock, e.watchBriefly, e.listPages, e.compactHistory, e.injectFaults, e.sample}
		c.parallel(len(tasks), len(tasks), func(i int) { tasks[i]() })
		e.checkFinalState()
	})
}

func createOutput(name string) *os.File { return must(os.Create(filepath.Join(*dataRoot, name))) }

func (e *endurance) running() bool { return time.Since(e.begin) < *duration }

// repeat runs a load generator until the end of the run. A step that fails is retried with the same
// i.
func (e *endurance) repeat(what string, pause, timeout time.Duration, step func(ctx context.Context, i int)) {
	i := 0
	for ; e.running(); i++ {
		e.eventually(what, timeout, func(ctx context.Context) { step(ctx, i) })
		e.sleep(min(pause, *duration-time.Since(e.begin)))
	}
	log.Printf("%s: %d", what, i)
}

func runCommand(ctx context.Context, name string, args ...string) error {
	if output, err := exec.CommandContext(ctx, name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, output)
	}
	return nil
}

func (e *endurance) recordHistory() {
	check(runCommand(e.ctx, "clientv3-check", "-endpoints", strings.Join(e.Endpoints(), ","), "-duration", duration.String(),
		"-output", filepath.Join(*dataRoot, "history.jsonl"), "history"))
	if e.running() {
		panic("the history recorder exited early")
	}
}

// churn replaces the oldest key with a new one. Its latency includes retries.
func (e *endurance) churn() {
	var firstAttempt time.Time
	e.repeat("key replacements", 40*time.Millisecond, shortTimeout, func(ctx context.Context, i int) {
		if firstAttempt.IsZero() {
			firstAttempt = time.Now()
		}
		must(e.Txn(ctx).Then(clientv3.OpDelete(key(churnPrefix, i)), clientv3.OpPut(key(churnPrefix, churnKeys+i), randomValue(churnBytes))).Commit())
		e.latency.add(time.Since(firstAttempt))
		firstAttempt = time.Time{}
	})
}

func (e *endurance) expireLeases() {
	e.repeat("expiring leases", 300*time.Millisecond, shortTimeout, func(ctx context.Context, i int) {
		lease := must(e.Grant(ctx, int64(3+i%10))).ID
		must(e.Put(ctx, key("leased/key/", i), randomValue(1024), clientv3.WithLease(lease)))
		must(e.KeepAliveOnce(ctx, lease))
	})
}

func (e *endurance) contendForLock() {
	e.repeat("locks", 300*time.Millisecond, 3*shortTimeout, func(ctx context.Context, _ int) {
		session := must(concurrency.NewSession(e.Client, concurrency.WithTTL(5), concurrency.WithContext(ctx)))
		defer session.Close()
		check(concurrency.NewMutex(session, "leased/lock").Lock(ctx))
		e.sleep(500 * time.Millisecond)
	})
}

// watchBriefly connects, watches from a past revision, and disconnects.
func (e *endurance) watchBriefly() {
	e.repeat("watches", 0, 3*shortTimeout, func(ctx context.Context, _ int) {
		client := e.connect()
		defer client.Close()
		revision := must(client.Get(ctx, "none")).Header.Revision
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		events := 0
		for response := range client.Watch(ctx, churnPrefix, withPrefix, clientv3.WithRev(revision-20), clientv3.WithPrevKV()) {
			events += len(response.Events)
		}
		if events == 0 && e.running() {
			panic("no events")
		}
	})
}

func (e *endurance) listPages() {
	e.repeat("paginated lists", 30*time.Second, longTimeout, func(ctx context.Context, _ int) {
		clusterWithTimeout := &cluster{Client: e.Client, ctx: ctx}
		revision := clusterWithTimeout.revision()
		if count := clusterWithTimeout.list(churnPrefix, 500, revision); count != churnKeys {
			e.fail(fmt.Errorf("listed %d keys at revision %d instead of %d", count, revision, churnKeys))
		}
	})
}

// compactHistory retains three minutes of revisions, so that the history recorder can resume its
// watch after a fault.
func (e *endurance) compactHistory() {
	revisions := map[int]int64{}
	e.repeat("compaction intervals", time.Minute, shortTimeout, func(ctx context.Context, i int) {
		revisions[i] = must(e.Get(ctx, "none")).Header.Revision
		if revision, ok := revisions[i-3]; ok {
			if _, err := e.Compact(ctx, revision); err != rpctypes.ErrCompacted {
				check(err)
			}
		}
	})
}

func (e *endurance) sample() {
	file := createOutput("samples.csv")
	defer file.Close()
	header := "seconds,p99_ms,max_ms"
	for _, m := range e.members {
		header += fmt.Sprintf(",%[1]s_memory_mib,%[1]s_disk_mib", m.name)
	}
	must(fmt.Fprintln(file, header))
	for e.running() {
		e.sleep(10 * time.Second)
		p99, slowest := e.latency.sample.drain()
		line := fmt.Sprintf("%.0f,%.1f,%.1f", time.Since(e.begin).Seconds(), p99, slowest)
		for _, m := range e.members {
			memory := math.NaN()
			e.mutex.Lock()
			if m.process != nil {
				memory = statusBytes(m.process.Pid, "RssAnon")
			}
			e.mutex.Unlock()
			line += fmt.Sprintf(",%.1f,%.0f", memory/mebibyte, diskUsage(e.dataDir(m))/mebibyte)
		}
		must(fmt.Fprintln(file, line))
	}
	p99, slowest := e.latency.run.drain()
	log.Printf("write latency: p99 %.1f ms, maximum %.0f ms", p99, slowest)
}

func httpGet(ctx context.Context, url string) string {
	response := must(http.DefaultClient.Do(must(http.NewRequestWithContext(ctx, http.MethodGet, url, nil))))
	defer response.Body.Close()
	expect(url, response.StatusCode, http.StatusOK)
	return string(must(io.ReadAll(response.Body)))
}

func (e *endurance) checkFinalState() {
	var revision int64
	e.eventually("expiry of all leases", shortTimeout, func(ctx context.Context) {
		expect("leases", len(must(e.Leases(ctx)).Leases), 0)
		leased := must(e.Get(ctx, "leased/", withPrefix))
		expect("leased keys", len(leased.Kvs), 0)
		revision = leased.Header.Revision
	})
	e.waitHealthy()
	hashes := map[uint32]bool{}
	for _, m := range e.members {
		e.eventually("final state of "+m.name, longTimeout, func(ctx context.Context) {
			expect("watchers", e.metric(m, "etcd_debugging_mvcc_watcher_total"), 0)
			check(os.WriteFile(e.dataDir(m)+".metrics", []byte(httpGet(ctx, m.clientURL+"/metrics")), 0o644))
			hash := must(e.HashKV(ctx, m.clientURL, revision)).Hash
			log.Printf("%s: HashKV at revision %d is %d", m.name, revision, hash)
			hashes[hash] = true
		})
		check(e.scrub(m))
	}
	expect("distinct hashes", len(hashes), 1)
	e.checkNoNewCorruption()
}
