package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/experimental"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

const (
	floodFactor    = 10
	floodSeconds   = 10
	sustainSeconds = 2
	probeInterval  = 20 * time.Millisecond
	probeTimeout   = 10 * time.Second
	leaseSeconds   = 5
)

// flood is one kind of request that a runaway client repeats.
type flood struct {
	name string
	// The keys under "data/" and the size of their values.
	keys, valueBytes int
	// concurrency saturates the cluster without overloading it. inFlightMax bounds the memory of
	// the flooding client.
	concurrency, inFlightMax int
	timeout                  time.Duration
	request                  func(context.Context, *clientv3.Client) error
}

func do(operation func() clientv3.Op) func(context.Context, *clientv3.Client) error {
	return func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Do(ctx, operation())
		return err
	}
}

func repeat(operation clientv3.Op) func(context.Context, *clientv3.Client) error {
	return do(func() clientv3.Op { return operation })
}

// encodedTxns are transactions of 128 puts, which together cover 100,000 keys. Encoding ten times
// what the cluster can serve would take half of the machine, so they are encoded only once.
var encodedTxns = sync.OnceValue(func() (requests []*etcdserverpb.TxnRequest) {
	for first := 0; first < 100_000; first += 128 {
		txn, encoded := &etcdserverpb.TxnRequest{}, &etcdserverpb.TxnRequest{}
		for i := range 128 {
			put := &etcdserverpb.PutRequest{Key: []byte(key("flood/", first+i)), Value: []byte(randomValue(256))}
			txn.Success = append(txn.Success, &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestPut{RequestPut: put}})
		}
		encoded.ProtoReflect().SetUnknown(must(proto.Marshal(txn)))
		requests = append(requests, encoded)
	}
	return requests
})

func manyPuts(ctx context.Context, client *clientv3.Client) error {
	_, err := clientv3.RetryKVClient(client).Txn(ctx, encodedTxns()[rand.IntN(len(encodedTxns()))])
	return err
}

// replayHistory opens a stream of its own, and reads a tenth of the history.
func replayHistory(ctx context.Context, client *clientv3.Client) error {
	watcher := clientv3.NewWatcher(client)
	defer watcher.Close()

	events := 0
	for response := range watcher.Watch(ctx, "data/", withPrefix, clientv3.WithRev(1+rand.Int64N(100))) {
		if events += len(response.Events); events >= 2000 || response.Err() != nil {
			return response.Err()
		}
	}
	return ctx.Err()
}

var (
	scan   = clientv3.OpGet("data/", withPrefix, clientv3.WithMinModRev(math.MaxInt64))
	floods = []flood{
		{"lists", 5000, 4096, 2, 200, 10 * time.Second, repeat(clientv3.OpGet("data/", withPrefix))},
		{"scans", 100_000, 100, 2, 2000, time.Second, repeat(scan)},
		{"pages", 100_000, 100, 8, 2000, 5 * time.Second, repeat(clientv3.OpGet("data/", withPrefix, clientv3.WithLimit(500)))},
		{"gets", 10_000, 256, 200, 5000, 5 * time.Second, do(func() clientv3.Op { return clientv3.OpGet(key("data/", rand.IntN(10_000))) })},
		{"large-gets", 1, mebibyte, 4, 1000, 5 * time.Second, repeat(clientv3.OpGet(key("data/", 0)))},
		{"puts", 1, 1, 200, 5000, 5 * time.Second, do(func() clientv3.Op { return clientv3.OpPut(key("flood/", rand.IntN(100_000)), randomValue(256)) })},
		{"txns", 1, 1, 8, 5000, 5 * time.Second, manyPuts},
		{"large-puts", 1, 1, 4, 500, 5 * time.Second, do(func() clientv3.Op { return clientv3.OpPut("flood", randomPool[:mebibyte]) })},
		{"scanning-txns", 20_000, 100, 2, 2000, 5 * time.Second, repeat(clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut("flood", ""), scan}, nil))},
		{"leases", 1, 1, 200, 5000, 5 * time.Second, func(ctx context.Context, client *clientv3.Client) error {
			_, err := client.Grant(ctx, 3600)
			return err
		}},
		{"watches", 20_000, 1000, 2, 500, 5 * time.Second, replayHistory},
		{"hashes", 100_000, 100, 2, 2000, 5 * time.Second, func(ctx context.Context, client *clientv3.Client) error {
			_, err := etcdserverpb.NewMaintenanceClient(client.ActiveConnection()).HashKV(ctx, &etcdserverpb.HashKVRequest{})
			return err
		}},
	}
)

// The measures of the overload benchmark, and MetaStore's targets for their medians.
var (
	leasesLost  = row{"leases lost", ""}
	elections   = row{"elections", ""}
	failures    = row{"other client's failed requests", ""}
	slowestP99  = row{"other client's worst p99", "ms"}
	watchLag    = row{"other client's longest watch lag", "ms"}
	throughLost = row{"flooding client's loss of throughput", "%"}
	drainTime   = row{"time until idle after the flood", "ms"}

	overloadTargets = map[row]float64{leasesLost: 0, elections: 0, failures: 0, slowestP99: 500, watchLag: 1000, throughLost: 100 * 2.0 / 3, drainTime: 2000}
)

// missesTarget reports whether MetaStore's figure is over its target. Under a CPU limit, only lost
// leases and elections count.
func missesTarget(r row, etcd, metastore float64) bool {
	if target, ok := degradedTargets[r]; ok {
		return metastore > target
	}

	target, ok := overloadTargets[r]
	if *cpuLimit > 0 && r != leasesLost && r != elections || r == slowestP99 && metastore < etcd/10 {
		return false
	}
	return ok && metastore > target
}

func overloadWorkloads() (result []workload) {
	for _, f := range floods {
		for _, role := range []string{"leader", "follower"} {
			result = append(result, workload{name: f.name + "/" + role, run: func(c *cluster, _ int) { c.overload(f, role == "leader") }})
		}
	}
	return result
}

// overload floods one member, while another client uses the same member.
func (c *cluster) overload(f flood, onLeader bool) {
	c.load("data/", f.keys, f.valueBytes)
	target, _ := c.findMember(onLeader)
	client := c.connectTo(target)
	c.settle()
	sustainable := c.runFloodProcess(f, target, 0)
	c.settle()

	term := must(c.Status(c.ctx, target.clientURL)).RaftTerm
	lease := must(client.Grant(c.ctx, leaseSeconds)).ID
	var served float64
	c.probe(client, target, lease, func() { served = c.runFloodProcess(f, target, floodFactor*sustainable) })
	c.measureDrain()

	alive := retry(c, func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) { return c.TimeToLive(ctx, lease) })
	c.report(leasesLost, map[bool]float64{true: 1}[alive.TTL < 0])
	c.report(elections, float64(alive.RaftTerm-term))
	c.report(throughLost, max(0, 100-100*served/sustainable))
	c.report(row{"flooding client's throughput", "1/s"}, served)
}

// measureDrain reports how long the members together stay above a quarter of a core.
func (c *cluster) measureDrain() {
	const interval = 100 * time.Millisecond
	start := time.Now()
	for time.Since(start) < leaseSeconds*time.Second/2 {
		before := c.cpuTime()
		if time.Sleep(interval); c.cpuTime()-before < interval/4 {
			break
		}
	}
	c.report(drainTime, milliseconds(time.Since(start)-interval))
}

// probe sends each kind of small request at a fixed rate during an action, and watches its own
// puts.
func (c *cluster) probe(client *clientv3.Client, target *member, lease clientv3.LeaseID, action func()) {
	health := func(path string) func(context.Context) error {
		return func(ctx context.Context) error {
			response, err := http.DefaultClient.Do(must(http.NewRequestWithContext(ctx, "GET", target.clientURL+path, nil)))
			if err == nil && (response.Body.Close() != nil || response.StatusCode != http.StatusOK) {
				err = fmt.Errorf("%s: %s", path, response.Status)
			}
			return err
		}
	}
	probes := []func(context.Context) error{
		func(ctx context.Context) error { _, err := client.KeepAliveOnce(ctx, lease); return err },
		func(ctx context.Context) error { _, err := client.Get(ctx, "probe"); return err },
		func(ctx context.Context) error {
			_, err := client.Put(ctx, "probe", strconv.FormatInt(time.Now().UnixNano(), 10))
			return err
		},
		health("/readyz"), health("/livez"),
	}

	var failed atomic.Int64
	var lag histogram
	watch := c.watch(client, "probe")
	go func() {
		for response := range watch {
			if response.Err() != nil {
				failed.Add(1)
			}
			for _, event := range response.Events {
				lag.add(time.Since(time.Unix(0, must(strconv.ParseInt(string(event.Kv.Value), 10, 64)))))
			}
		}
	}()

	latencies := make([]histogram, len(probes))
	var group sync.WaitGroup
	c.withBackground(probeInterval, func() {
		for i, probe := range probes {
			group.Go(func() {
				start := time.Now()
				ctx, cancel := context.WithTimeout(c.ctx, probeTimeout)
				defer cancel()
				if err := probe(ctx); err != nil && failed.Add(1) == 1 {
					log.Printf("%s: another client's request failed: %v", c.server.name, err)
				}
				latencies[i].add(time.Since(start))
			})
		}
	}, action)
	group.Wait()

	worst := 0.0
	for i := range latencies {
		p99, _ := latencies[i].run.drain()
		worst = max(worst, p99)
	}
	_, lagMax := lag.run.drain()
	c.report(failures, float64(failed.Load()))
	c.report(slowestP99, worst)
	c.report(watchLag, lagMax)
}

// runFloodProcess returns the requests served per second. The flood has a process of its own, so
// that its garbage collections do not delay the probes.
func (c *cluster) runFloodProcess(f flood, target *member, rate float64) (served float64) {
	command := exec.CommandContext(c.ctx, must(os.Executable()), "flood", "-name", f.name, "-endpoint", target.clientURL,
		"-rate", fmt.Sprint(rate), "-connections", fmt.Sprint(*floodConnections))
	command.Stderr = os.Stderr
	check(json.Unmarshal(must(command.Output()), &served))
	return served
}

// runFlood is the command `flood`. Without a rate, it measures the sustainable throughput.
func runFlood(args []string) {
	flags := flag.NewFlagSet("flood", flag.ExitOnError)
	name, endpoint := flags.String("name", "", "the flood"), flags.String("endpoint", "", "the member")
	rate, connections := flags.Float64("rate", 0, "requests per second"), flags.Int("connections", 1, "connections")
	check(flags.Parse(args))

	// gRPC's pool clears 1 MiB for each message above 32 KiB, which would take the members' cores.
	experimental.SetDefaultBufferPool(mem.NopBufferPool{})

	var f flood
	for _, candidate := range floods {
		if candidate.name == *name {
			f = candidate
		}
	}
	seconds, inFlightMax := float64(floodSeconds), f.inFlightMax
	if *rate == 0 {
		seconds, inFlightMax, f.timeout, *rate = sustainSeconds, f.concurrency, time.Minute, math.Inf(1)
	}
	var clients []*clientv3.Client
	for range *connections {
		clients = append(clients, must(clientv3.New(clientv3.Config{Endpoints: []string{*endpoint}, Logger: zap.NewNop()})))
	}

	var served atomic.Int64
	var unexpected sync.Once
	inFlight, start := make(chan struct{}, inFlightMax), time.Now()
	go func() {
		for i := 0; ; i++ {
			time.Sleep(time.Until(start.Add(time.Duration(float64(i) / *rate * float64(time.Second)))))
			inFlight <- struct{}{}
			go func() {
				ctx, cancel := context.WithTimeout(context.Background(), f.timeout)
				defer func() { cancel(); <-inFlight }()
				if err := f.request(ctx, clients[i%len(clients)]); err == nil {
					served.Add(1)
				} else if ctx.Err() == nil && !strings.Contains(err.Error(), "too many requests") {
					unexpected.Do(func() { log.Printf("the flood %s got an error: %v", f.name, err) })
				}
			}()
		}
	}()

	// Exiting disconnects the client with its requests in flight.
	time.Sleep(time.Duration(seconds * float64(time.Second)))
	fmt.Println(float64(served.Load()) / seconds)
}
