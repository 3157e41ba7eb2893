package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	leasePrefix, leaseBytes = "/registry/leases/kube-node-lease/", 500
	nodePrefix, nodeBytes   = "/registry/minions/", 5000
	podPrefix, podBytes     = "/registry/pods/", 15_000
	eventPrefix, eventBytes = "/registry/events/", 700

	renewInterval = 10 * time.Second
	// A kubelet reports an unchanged status this often.
	nodeInterval = 5 * time.Minute
	// Each node gets a new Pod this often: 500 Pods per second with 100,000 nodes.
	podInterval = 200 * time.Second
	podUpdates  = 4
	// kube-apiserver attaches this many Events to one lease, and does not watch them.
	eventsPerLease = 1000
	// The interval between consistent gets, per node.
	getInterval = 1000 * time.Second
	// Each API server watches each resource. The first two API servers ask for prev_kv, as before
	// Kubernetes 1.38.
	apiServers, apiServersWithPrevKV = 5, 2

	// The number of compaction intervals per run, and of samples per interval.
	intervals, samplesPerInterval = 6, 30

	latencyLimit, lagLimit = 100 * time.Millisecond, time.Second
	// Memory and disk usage have levelled off if their peak in the last compaction interval is at
	// most this factor times their peak in the first four intervals.
	growthLimit = 1.2
	// The run is aborted once the requests are this far behind their schedule.
	backlogLimit = time.Minute
)

// largeCluster simulates the load of a Kubernetes cluster. It is open-loop: latency counts from a
// request's scheduled time.
type largeCluster struct {
	*cluster
	clients []*clientv3.Client
	begin   time.Time
	// writes counts the watched changes after the initial load, and events counts the events
	// received by all watches.
	writes, events atomic.Int64
	latency, lag   histogram
	// lastWrite is when a write was last acknowledged, and longestStall the longest time without
	// one.
	stallMutex   sync.Mutex
	lastWrite    time.Time
	longestStall time.Duration

	eventMutex        sync.Mutex
	eventCount        int
	eventLease        clientv3.LeaseID
	eventLeaseGranted time.Time
}

// histogram counts durations, for the whole run and for the current sample, in buckets that are 2%
// apart.
type histogram struct{ run, sample buckets }
type buckets [1100]atomic.Int64

func (h *histogram) add(d time.Duration) {
	bucket := min(int(math.Ceil(50*math.Log(float64(max(d.Microseconds(), 1))))), len(h.run)-1)
	h.run[bucket].Add(1)
	h.sample[bucket].Add(1)
}

// drain empties the buckets, and returns their p99 and maximum in milliseconds.
func (b *buckets) drain() (p99, maximum float64) {
	var cumulative [len(b)]int64
	total := int64(0)
	for i := range b {
		total += b[i].Swap(0)
		cumulative[i] = total
	}
	if total == 0 {
		return math.NaN(), math.NaN()
	}
	millisecondsAtRank := func(rank int64) float64 {
		bucket, _ := slices.BinarySearch(cumulative[:], rank)
		return math.Exp(float64(bucket)/50) / 1000
	}
	return millisecondsAtRank(total - total/100), millisecondsAtRank(total)
}

func compareLargeCluster(servers []server) {
	// The clients share the cores with the servers, so trade memory for fewer garbage collections.
	debug.SetGCPercent(400)
	fmt.Println("| Server | Members | Nodes | p99, max ms | Watch lag p99, max ms | Longest stall ms | Cores | Memory MiB | Disk MiB |" +
		" Per member and 1,000 nodes: cores, memory MiB, disk MiB | Steal median, max (%) | Result |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|---|")
	for _, s := range servers {
		err := withCluster(s, "the large cluster", []string{"--client-cert-auth"}, func(c *cluster) {
			(&largeCluster{cluster: c, clients: c.connectClients(apiServers)}).run()
		})
		if err != nil {
			fmt.Printf("| %s | %d | %d | | | | | | | | | fail: aborted |\n", s.name, *memberCount, *nodes)
		}
	}
}

// objectText is a random sequence of the fields of Pods. Like a real object, a part of it has many
// short repetitions between unique IDs. LZ4 shrinks 15 KB of it about threefold.
var objectText = sync.OnceValue(func() string {
	var text strings.Builder
	for text.Len() < 16*mebibyte {
		fields := strings.SplitAfter(randomPod(), ",")
		for range len(fields) {
			text.WriteString(fields[rand.IntN(len(fields))])
		}
	}
	return text.String()
})

// objectValue returns a value that begins with the time at which its write was due.
func objectValue(bytes int, due time.Time) string {
	start := rand.IntN(len(objectText()) - bytes)
	return string(binary.BigEndian.AppendUint64(nil, uint64(due.UnixNano()))) + objectText()[start:start+bytes-8]
}

// podKey scatters Pods over namespaces, so that their key order differs from their creation order.
func podKey(i int) string { return key(fmt.Sprintf("%sns-%d/pod-", podPrefix, i*7919%1000), i) }

// compareAndSwap writes a key if it has the given mod revision, as kube-apiserver does, and returns
// the new mod revision. Each key has one writer, so a conflict means that an earlier attempt has
// succeeded.
func (c *cluster) compareAndSwap(client *clientv3.Client, revision int64, write clientv3.Op) int64 {
	name, attempts := string(write.KeyBytes()), 0
	response := retry(c, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		attempts++
		return client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(name), "=", revision)).Then(write).Else(clientv3.OpGet(name)).Commit()
	})
	if response.Succeeded {
		return response.Header.Revision
	}
	if attempts == 1 {
		panic("unexpected conflict on " + name)
	}
	if current := response.Responses[0].GetResponseRange().Kvs; len(current) > 0 {
		return current[0].ModRevision
	}
	return 0
}

// objectState holds an object's mod revision. Its lock serializes writes that overlap when the load
// falls behind.
type objectState struct {
	sync.Mutex
	key      string
	revision int64
}

func (l *largeCluster) create(count, bytes int, key func(int) string) []objectState {
	objects := make([]objectState, count)
	l.parallel(count, 64, func(i int) {
		objects[i].key = key(i)
		objects[i].revision = l.compareAndSwap(l.Client, 0, clientv3.OpPut(key(i), objectValue(bytes, time.Now())))
	})
	return objects
}

func (l *largeCluster) write(i int, s *objectState, due time.Time, write clientv3.Op) {
	s.revision = l.compareAndSwap(l.clients[i%apiServers], s.revision, write)
	l.latency.add(time.Since(due))
	l.writes.Add(1)

	l.stallMutex.Lock()
	defer l.stallMutex.Unlock()
	l.longestStall, l.lastWrite = max(l.longestStall, time.Since(l.lastWrite)), time.Now()
}

// writeEvent creates an Event that expires after two compaction intervals. The real hour would
// outlast the run.
func (l *largeCluster) writeEvent(i int, due time.Time) {
	l.eventMutex.Lock()
	ttl := int64(2 * duration.Seconds() / intervals)
	if l.eventCount%eventsPerLease == 0 || time.Since(l.eventLeaseGranted) > *duration/intervals {
		l.eventLease = retry(l.cluster, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) { return l.Grant(ctx, ttl) }).ID
		l.eventLeaseGranted = time.Now()
	}
	l.eventCount++
	name, lease := key(fmt.Sprintf("%sns-%d/event-", eventPrefix, i%1000), l.eventCount), l.eventLease
	l.eventMutex.Unlock()

	l.compareAndSwap(l.clients[i%apiServers], 0, clientv3.OpPut(name, objectValue(eventBytes, due), clientv3.WithLease(lease)))
	l.latency.add(time.Since(due))
}

// schedule starts a request for each node once per interval, evenly spread, with a bounded number
// in flight.
func (l *largeCluster) schedule(interval time.Duration, clients int, request func(i int, due time.Time)) {
	gap := interval / time.Duration(*nodes)
	l.parallel(int(*duration/gap), clients, func(i int) {
		due := l.begin.Add(time.Duration(i) * gap)
		if l.sleepUntil(due); time.Since(due) > backlogLimit {
			panic(fmt.Sprintf("requests are %v behind their schedule after %v", backlogLimit, time.Since(l.begin).Round(time.Second)))
		}
		request(i, due)
	})
}

func (l *largeCluster) sleepUntil(due time.Time) {
	for time.Until(due) > 0 {
		check(l.ctx.Err())
		time.Sleep(min(time.Until(due), time.Second))
	}
}

// waitUntilInterval waits until the given number of compaction intervals has passed since the start
// of the run.
func (l *largeCluster) waitUntilInterval(interval float64) {
	l.sleepUntil(l.begin.Add(time.Duration(interval * float64(*duration) / intervals)))
}

func (l *largeCluster) run() {
	nodeObjects := l.create(*nodes, nodeBytes, func(i int) string { return key(nodePrefix, i) })
	nodeLeases := l.create(*nodes, leaseBytes, func(i int) string { return key(leasePrefix, i) })
	pods := l.create(max(1, int(float64(*nodes)**podsPerNode)), podBytes, podKey)
	l.startWatches()
	l.settle()
	log.Printf("%s: loaded %d nodes and %d Pods", l.server.name, *nodes, len(pods))
	l.begin, l.lastWrite = time.Now(), time.Now()

	update := func(objects []objectState, bytes int) func(int, time.Time) {
		return func(i int, due time.Time) {
			object := &objects[i%len(objects)]
			object.Lock()
			defer object.Unlock()
			l.write(i, object, due, clientv3.OpPut(object.key, objectValue(bytes, due)))
		}
	}
	var memory, disk, cores, steal []float64
	tasks := []func(){
		func() { l.schedule(renewInterval, 2000, update(nodeLeases, leaseBytes)) },
		func() { l.schedule(nodeInterval, 200, update(nodeObjects, nodeBytes)) },
		func() {
			// A new Pod replaces a random one. Its writes are 100 ms apart, and each has an Event.
			l.schedule(podInterval, 1000, func(i int, due time.Time) {
				pod := &pods[rand.IntN(len(pods))]
				pod.Lock()
				defer pod.Unlock()
				l.write(i, pod, due, clientv3.OpDelete(pod.key))
				pod.key, pod.revision = podKey(len(pods)+i), 0
				for range 1 + podUpdates {
					due = due.Add(100 * time.Millisecond)
					l.sleepUntil(due)
					l.write(i, pod, due, clientv3.OpPut(pod.key, objectValue(podBytes, due)))
					l.writeEvent(i, due)
				}
			})
		},
		func() {
			// To serve a consistent get from its watch cache, kube-apiserver reads the revision and
			// requests progress.
			l.schedule(getInterval, 100, func(i int, due time.Time) {
				client := l.clients[i%apiServers]
				retry(l.cluster, func(ctx context.Context) (any, error) { return client.Get(ctx, nodePrefix) })
				l.latency.add(time.Since(due))
				check(client.RequestProgress(l.ctx))
			})
		},
		l.compactPeriodically,
		l.injectDisruptions,
		func() { memory, disk, cores, steal = l.sample() },
	}
	l.parallel(len(tasks), len(tasks), func(i int) { tasks[i]() })
	retry(l.cluster, func(context.Context) (any, error) {
		if got, want := l.events.Load(), apiServers*l.writes.Load(); got != want {
			return nil, fmt.Errorf("the watches received %d of %d events", got, want)
		}
		return nil, nil
	})
	l.printResult(memory, disk, cores, steal)
}

func (l *largeCluster) startWatches() {
	revision := l.revision()
	for i, client := range l.clients {
		options := []clientv3.OpOption{withPrefix, clientv3.WithRev(revision + 1), clientv3.WithProgressNotify()}
		if i < apiServersWithPrevKV {
			options = append(options, clientv3.WithPrevKV())
		}
		for _, resource := range []string{leasePrefix, nodePrefix, podPrefix} {
			watch := l.watch(client, resource, options...)
			go l.try(func() {
				for response := range watch {
					check(response.Err())
					now := time.Now().UnixNano()
					for _, event := range response.Events {
						if event.Type == clientv3.EventTypePut {
							l.lag.add(time.Duration(now - int64(binary.BigEndian.Uint64(event.Kv.Value))))
						}
					}
					l.events.Add(int64(len(response.Events)))
				}
				panic("the watch of " + resource + " ended")
			})
		}
	}
}

// compactPeriodically compacts to the revision of one interval ago, as kube-apiserver does.
func (l *largeCluster) compactPeriodically() {
	for interval := 1; interval < intervals; interval++ {
		revision := l.revision()
		l.waitUntilInterval(float64(interval))
		must(l.Compact(l.ctx, revision))
	}
}

// injectDisruptions lists all Pods. Unless there is only one member, it also kills the leader and
// replaces a follower.
func (l *largeCluster) injectDisruptions() {
	l.waitUntilInterval(1.3)
	log.Printf("listed %d Pods", l.list(podPrefix, 500, l.revision()))
	if len(l.members) == 1 {
		return
	}
	l.waitUntilInterval(2.3)
	leader, _ := l.findMember(true)
	l.stop(leader, syscall.SIGKILL)
	l.waitUntilInterval(2.35)
	l.start(leader, "existing")
	l.waitUntilInterval(3.3)
	follower, id := l.findMember(false)
	l.stop(follower, syscall.SIGTERM)
	retry(l.cluster, func(context.Context) (any, error) { return l.MemberRemove(l.ctx, id) })
	check(os.RemoveAll(l.dataDir(follower)))
	// As behind a load balancer, clients reach the new member only when it is ready.
	allEndpoints := l.Endpoints()
	setEndpoints := func(endpoints []string) {
		for _, client := range append(l.clients, l.Client) {
			client.SetEndpoints(endpoints...)
		}
	}
	setEndpoints(slices.DeleteFunc(slices.Clone(allEndpoints), func(url string) bool { return url == follower.clientURL }))
	added := retry(l.cluster, func(context.Context) (*clientv3.MemberAddResponse, error) {
		return l.MemberAddAsLearner(l.ctx, []string{follower.peerURL})
	})
	l.start(follower, "existing")
	retry(l.cluster, func(context.Context) (any, error) { return l.MemberPromote(l.ctx, added.Member.ID) })
	l.waitReady()
	setEndpoints(allEndpoints)
	log.Print("replaced a member")
}

func (l *largeCluster) sample() (memory, disk, cores, steal []float64) {
	lines := "seconds,p99_ms,max_ms,lag_p99_ms,cores,memory_mib,disk_mib,steal_percent\n"
	for i := range intervals * samplesPerInterval {
		start, before := time.Now(), l.cpuTime()
		stolenBefore, totalBefore := machineTicks()
		peak := 0.0
		l.withBackground(100*time.Millisecond, func() { peak = max(peak, l.memoryBytes()) }, func() { l.waitUntilInterval(float64(i+1) / samplesPerInterval) })
		cores = append(cores, max(0, float64(l.cpuTime()-before)/float64(time.Since(start))))
		stolen, total := machineTicks()
		steal = append(steal, 100*(stolen-stolenBefore)/max(1, total-totalBefore))
		memory, disk = append(memory, peak/mebibyte), append(disk, l.diskBytes()/mebibyte)
		p99, slowest := l.latency.sample.drain()
		lag, _ := l.lag.sample.drain()
		lines += fmt.Sprintf("%.1f,%.1f,%.1f,%.1f,%.2f,%.0f,%.0f,%.0f\n", time.Since(l.begin).Seconds(), p99, slowest, lag, cores[i], memory[i], disk[i], steal[i])
		if *samplesDir != "" {
			check(os.WriteFile(filepath.Join(*samplesDir, l.server.name+".csv"), []byte(lines), 0o644))
		}
	}
	return memory, disk, cores, steal
}

func (l *largeCluster) printResult(memory, disk, cores, steal []float64) {
	p99, slowest := l.latency.run.drain()
	lag, lagMax := l.lag.run.drain()
	levelsOff := func(samples []float64) bool {
		return slices.Max(samples[(intervals-1)*samplesPerInterval:]) <= growthLimit*slices.Max(samples[:4*samplesPerInterval])
	}
	var failedChecks []string
	for name, passed := range map[string]bool{
		"latency": p99 < milliseconds(latencyLimit), "watch lag": lag < milliseconds(lagLimit),
		"memory grows": levelsOff(memory), "disk grows": levelsOff(disk),
	} {
		if !passed {
			failedChecks = append(failedChecks, name)
		}
	}
	result := "pass"
	if slices.Sort(failedChecks); len(failedChecks) > 0 {
		result = "fail: " + strings.Join(failedChecks, ", ")
		failed = failed || !l.server.isBaseline
	}
	meanCores := 0.0
	for _, sample := range cores {
		meanCores += sample / float64(len(cores))
	}
	thousands := float64(*nodes) / 1000
	fmt.Printf("| %s | %d | %d | %s, %s | %s, %s | %.0f | %s | %.0f | %.0f | %s, %.0f, %.0f | %.0f, %.0f | %s |\n", l.server.name, len(l.members), *nodes,
		formatNumber(p99), formatNumber(slowest), formatNumber(lag), formatNumber(lagMax), milliseconds(l.longestStall),
		formatNumber(meanCores), slices.Max(memory), slices.Max(disk),
		formatNumber(meanCores/float64(len(l.members))/thousands), slices.Max(memory)/thousands, slices.Max(disk)/thousands,
		quantile(steal, 0.5), slices.Max(steal), result)
}
