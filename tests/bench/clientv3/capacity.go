package main

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"log"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
)

const (
	// The load grows by this factor in each step.
	capacityGrowth = 1.15
	// MetaStore's search ends at this multiple of etcd's figure.
	capacityFactorMax = 3
	// The benchmark fails if MetaStore holds less than this share of etcd's figure. A smaller
	// deficit is a result to publish, because `make qualify` publishes only runs that have passed.
	capacityShareMin = 0.5
	stepTimeout      = 100 * time.Second
	// holdTime is how long the largest load must be held.
	holdTime = 25 * time.Second

	watchesPerConnection = 100
	waitersPerLock       = 20
	linkBytesPerSecond   = 1_000_000
)

var (
	//go:embed Watchers.java
	watchersSource []byte
	//go:embed leases.js
	leasesSource []byte
)

// steadyLoad is a kind of long-lived load, such as connections, watches or leases.
type steadyLoad struct {
	name  string
	first int
	// start returns a function that grows the load from one size to the next. A rejection or a
	// loss fails the run.
	start func(c *cluster) func(from, to int)
}

var steadyLoads = []steadyLoad{
	{"connections, each with a watch", 500, func(c *cluster) func(int, int) {
		return c.eachOf(func(i int) { c.openWatches(c.dial(), i, 1) })
	}},
	{"streams on one connection", 2000, func(c *cluster) func(int, int) {
		connection := c.dial()
		return c.eachOf(func(i int) { c.openWatches(connection, i, 1) })
	}},
	{"watches on one connection", 50_000, func(c *cluster) func(int, int) {
		connection := c.dial()
		return func(from, to int) { c.openWatches(connection, from, to-from) }
	}},
	{"watches on many connections", 30_000, func(c *cluster) func(int, int) {
		return c.eachOf(func(i int) {
			if i%watchesPerConnection == 0 {
				c.openWatches(c.dial(), i, watchesPerConnection)
			}
		})
	}},
	{"leases with keep-alives", 20_000, keptLeases},
	{"lock waiters", 500, lockWaiters},
	{"lists of 8 MB over slow links", 4, slowLists},
	{"watchers of jetcd", 2000, external("run-java", "Watchers.java", watchersSource)},
	{"leases of npm's etcd3", 2000, external("run-node", "leases.js", leasesSource)},
}

// compareCapacity prints a Markdown table. MetaStore's figure is bold where etcd holds more.
func compareCapacity(servers []server, namePattern *regexp.Regexp) {
	fmt.Println("| Load | etcd | MetaStore | Ratio | MetaStore's peak RSS, MiB | Why MetaStore's run ended |\n|---|--:|--:|--:|--:|---|")
	for _, load := range steadyLoads {
		if !namePattern.MatchString(load.name) {
			continue
		}

		held := map[string]int{}
		var peak float64
		var end error
		for _, s := range servers {
			sizeMax := math.MaxInt
			if held["etcd"] > 0 {
				sizeMax = capacityFactorMax * held["etcd"]
			}
			held[s.name], peak, end = findCapacity(s, load, sizeMax)
		}

		etcd, metastore := held["etcd"], held["MetaStore"]
		result := fmt.Sprint(metastore)
		if *metastoreBinary != "" {
			if metastore < etcd {
				result = "**" + result + "**"
			}
			if metastore == 0 || float64(metastore) < capacityShareMin*float64(etcd) {
				log.Printf("FAILED: MetaStore holds only %d %s, and etcd %d", metastore, load.name, etcd)
				failed = true
			}
		}
		fmt.Printf("| %s | %d | %s | %.1f | %.0f | %v |\n", load.name, etcd, result, float64(metastore)/float64(etcd), peak/mebibyte, end)
	}

	for _, s := range servers {
		if s.name == "MetaStore" {
			checkKeptState(s, namePattern)
		}
	}
}

// findCapacity grows the load until a step fails. It returns the last size after which the member
// still served a write, the peak memory until then, and what ended the search.
func findCapacity(s server, load steadyLoad, sizeMax int) (held int, peak float64, end error) {
	// Every search is meant to end in a failure.
	s.isBaseline = true
	end = withCluster(s, load.name, nil, func(c *cluster) {
		grow := load.start(c)
		for size := load.first; held < sizeMax; size = int(math.Ceil(float64(size) * capacityGrowth)) {
			size = min(size, sizeMax)
			timeout := time.AfterFunc(stepTimeout, func() { c.fail(errors.New("a step timed out")) })
			grow(held, size)
			if size == sizeMax {
				time.Sleep(holdTime)
			}
			must(c.Put(c.ctx, "probe", ""))
			timeout.Stop()

			held, peak = size, c.peakResidentBytes()
		}
	})
	log.Printf("%s holds %d %s", s.name, held, load.name)

	if end == nil {
		end = fmt.Errorf("no failure: stopped at %d times etcd's figure", capacityFactorMax)
	}
	return held, peak, end
}

// eachOf returns a step that calls add for each new index, from a few goroutines.
func (c *cluster) eachOf(add func(i int)) func(from, to int) {
	const workers = 64
	return func(from, to int) {
		var group sync.WaitGroup
		for worker := range workers {
			group.Go(func() {
				for i := from + worker; i < to && c.ctx.Err() == nil; i += workers {
					c.try(func() { add(i) })
				}
			})
		}
		group.Wait()
	}
}

// dial returns a connection that is closed when the run ends.
func (c *cluster) dial(options ...grpc.DialOption) *grpc.ClientConn {
	address := strings.TrimPrefix(c.members[0].clientURL, "http://")
	connection := must(grpc.NewClient(address, append(options, grpc.WithTransportCredentials(insecure.NewCredentials()))...))
	context.AfterFunc(c.ctx, func() { connection.Close() })
	return connection
}

// openWatches opens a stream with watches on different keys.
func (c *cluster) openWatches(connection *grpc.ClientConn, first, count int) {
	stream := must(pb.NewWatchClient(connection).Watch(c.ctx))
	go func() {
		for i := range count {
			create := &pb.WatchCreateRequest{Key: []byte(key("watched/", first+i))}
			// Recv reports the error.
			_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
		}
	}()

	for range count {
		if response := must(stream.Recv()); response.Canceled {
			panic(response.CancelReason)
		}
	}
	go c.try(func() { must(stream.Recv()) })
}

func keptLeases(c *cluster) func(int, int) {
	return c.eachOf(func(int) {
		renewals := must(c.KeepAlive(c.ctx, must(c.Grant(c.ctx, 60)).ID))
		go func() {
			for range renewals {
			}
			c.fail(errors.New("a lease was lost"))
		}()
	})
}

// lockWaiters calls the Lock service for locks that are never released.
func lockWaiters(c *cluster) func(int, int) {
	connection := c.dial()
	var leases [waitersPerLock]clientv3.LeaseID
	for i := range leases {
		leases[i] = must(c.Grant(c.ctx, 3600)).ID
	}

	return c.eachOf(func(i int) {
		name, lease := key("lock/", i/waitersPerLock), leases[i%waitersPerLock]
		must(c.Put(c.ctx, name+"/holder", ""))

		// The message's Go type is part of etcd's server.
		encoded := protowire.AppendString(protowire.AppendTag(nil, 1, protowire.BytesType), name)
		encoded = protowire.AppendVarint(protowire.AppendTag(encoded, 2, protowire.VarintType), uint64(lease))
		request := &emptypb.Empty{}
		request.ProtoReflect().SetUnknown(encoded)
		go func() {
			c.fail(fmt.Errorf("a wait ended: %v", connection.Invoke(c.ctx, "/v3lockpb.Lock/Lock", request, &emptypb.Empty{})))
		}()

		for must(c.Get(c.ctx, fmt.Sprintf("%s/%x", name, int64(lease)))).Count == 0 {
			time.Sleep(10 * time.Millisecond)
		}
	})
}

// slowLink reads at linkBytesPerSecond.
type slowLink struct{ net.Conn }

func (link slowLink) Read(buffer []byte) (int, error) {
	read, err := link.Conn.Read(buffer)
	time.Sleep(time.Duration(read) * time.Second / linkBytesPerSecond)
	return read, err
}

// slowLists starts all lists of a step at once, each over its own link.
func slowLists(c *cluster) func(int, int) {
	c.load("data/", 8000, 1000)
	slow := grpc.WithContextDialer(func(_ context.Context, address string) (net.Conn, error) {
		connection, err := net.Dial("tcp", address)
		if err != nil {
			return nil, err
		}
		return slowLink{connection}, connection.(*net.TCPConn).SetReadBuffer(64 << 10)
	})

	return func(_, count int) {
		var group sync.WaitGroup
		for range count {
			group.Go(func() {
				connection := c.dial(slow)
				defer connection.Close()
				request := &pb.RangeRequest{Key: []byte("data/"), RangeEnd: []byte("data0")}
				c.try(func() { must(pb.NewKVClient(connection).Range(c.ctx, request, grpc.MaxCallRecvMsgSize(math.MaxInt32))) })
			})
		}
		group.Wait()
	}
}

// external generates a load with a client in another language. The client reads each new size from
// a line of its input, and responds with "ok" or an error.
func external(runner, file string, source []byte) func(*cluster) func(int, int) {
	return func(c *cluster) func(int, int) {
		path := filepath.Join(c.dir, file)
		check(os.WriteFile(path, source, 0o644))
		command := exec.CommandContext(c.ctx, filepath.Join(*capacityClients, runner), path, c.members[0].clientURL)
		input, output := must(command.StdinPipe()), bufio.NewScanner(must(command.StdoutPipe()))
		check(command.Start())

		grown := make(chan struct{}, 1)
		go func() {
			for output.Scan() && output.Text() == "ok" {
				grown <- struct{}{}
			}
			c.fail(fmt.Errorf("%s ended: %s", file, output.Text()))
			close(grown)
			command.Wait()
		}()

		return func(_, size int) {
			must(fmt.Fprintln(input, size))
			<-grown
		}
	}
}
