package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"math/rand"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// Two workers share each client. If one client hangs, the workers of the other clients keep
	// recording operations.
	historyWorkers = 6
	historyClients = 3
	// historyKeys is the number of keys in use at a time. New keys are chosen every historyEpoch,
	// to keep the linearizability search short.
	historyKeys  = 4
	historyEpoch = 10 * time.Second
	// historyInterval is the delay between a worker's operations, for about two hundred operations
	// per second.
	historyInterval = 25 * time.Millisecond
	// historyCallTimeout cancels a call, whose outcome is then unknown.
	historyCallTimeout = 3 * time.Second
	// historyEndTimeout applies to the final write and its event.
	historyEndTimeout = 45 * time.Second
	// keepAliveTime is the shortest ping interval that etcd allows by default.
	keepAliveTime    = 5 * time.Second
	keepAliveTimeout = 3 * time.Second
	flushInterval    = 200 * time.Millisecond
	// finalWriteClientID is the ID of the client that performs only the final write.
	finalWriteClientID = 1_000_000
)

// operation is a request and its response. A missing revision means that the response was lost.
type operation struct {
	Type             string `json:"type"`
	Client           int    `json:"client"`
	Call             int64  `json:"call"`
	End              int64  `json:"end"`
	Key              string `json:"key"`
	Action           string `json:"action"`
	Value            uint64 `json:"value,omitempty"`
	ExpectedRevision int64  `json:"expected,omitempty"`
	Succeeded        bool   `json:"succeeded,omitempty"`
	Revision         int64  `json:"revision,omitempty"`
	// SeenValue and SeenRevision are what a get returned.
	SeenValue    uint64 `json:"seen,omitempty"`
	SeenRevision int64  `json:"seenRevision,omitempty"`
	Error        string `json:"error,omitempty"`
}

// watchEvent is a recorded watch event.
type watchEvent struct {
	Type     string `json:"type"`
	Revision int64  `json:"revision"`
	Key      string `json:"key"`
	Value    uint64 `json:"value,omitempty"`
	Created  bool   `json:"created,omitempty"`
	Deleted  bool   `json:"deleted,omitempty"`
}

// recorder writes lines of JSON.
type recorder struct {
	lock   sync.Mutex
	writer *bufio.Writer
}

func (r *recorder) writeLine(value any) {
	text, err := json.Marshal(value)
	if err != nil {
		fail("cannot encode %v: %v", value, err)
	}
	r.lock.Lock()
	defer r.lock.Unlock()
	if _, err := r.writer.Write(append(text, '\n')); err != nil {
		fail("cannot record: %v", err)
	}
}

func (r *recorder) flush() {
	r.lock.Lock()
	defer r.lock.Unlock()
	must("cannot record", r.writer.Flush())
}

// clock returns Unix timestamps that never go backwards.
type clock struct{ start time.Time }

func (c clock) now() int64 { return c.start.UnixNano() + int64(time.Since(c.start)) }

// history runs puts, gets, compare-and-swaps and deletes until SIGTERM or until -duration has
// passed. It records every operation and every watch event in the -output file, which
// `check-history` then checks for linearizability.
func history(ctx context.Context, c *check) {
	file, err := os.Create(c.output)
	c.ok("-output", err)
	output := &recorder{writer: bufio.NewWriter(file)}
	clk := clock{time.Now()}
	runCtx, stop := signal.NotifyContext(ctx, syscall.SIGTERM, syscall.SIGINT)
	defer stop()
	runCtx, cancel := context.WithTimeout(runCtx, c.duration)
	defer cancel()

	// Send keepalive pings, as kube-apiserver does. Without them, a client hangs for minutes if its
	// server's node is lost.
	c.config.DialKeepAliveTime, c.config.DialKeepAliveTimeout = keepAliveTime, keepAliveTimeout
	clients := make([]*clientv3.Client, historyClients)
	for i := range clients {
		clients[i], err = clientv3.New(c.config)
		c.ok("client", err)
		defer clients[i].Close()
	}
	c.client = clients[0]
	startRevision := firstRevision(ctx, c)
	fmt.Println("READY")
	// The revision after the last recorded event.
	var nextRevision atomic.Int64
	nextRevision.Store(startRevision)
	watchCtx, stopWatching := context.WithCancel(ctx)
	defer stopWatching()
	eventCount := make(chan int, 1)
	go func() { eventCount <- recordEvents(watchCtx, c, output, &nextRevision) }()
	go func() {
		for {
			output.flush()
			time.Sleep(flushInterval)
		}
	}()

	var valueCounter atomic.Uint64
	var workers sync.WaitGroup
	for i := range historyWorkers {
		workers.Go(func() {
			w := worker{id: i, client: clients[i%historyClients], prefix: c.prefix, valueCounter: &valueCounter, clock: clk, lastModRevision: map[string]int64{}}
			for runCtx.Err() == nil {
				output.writeLine(w.runRandomOperation(ctx))
				time.Sleep(historyInterval)
			}
		})
	}
	workers.Wait()
	endCtx, cancelEnd := context.WithTimeout(ctx, historyEndTimeout)
	defer cancelEnd()
	lastRevision := lastWrite(endCtx, c, output, clk, &valueCounter)
	for nextRevision.Load() <= lastRevision {
		if endCtx.Err() != nil {
			fail("the watch did not reach the last write, revision %d", lastRevision)
		}
		time.Sleep(historyInterval)
	}
	stopWatching()
	c.assertions += <-eventCount
	output.writeLine(map[string]any{"type": "end"})
	output.flush()
	c.ok("close", file.Close())
}

// firstRevision returns the revision to start watching from. It retries until the cluster responds.
func firstRevision(ctx context.Context, c *check) int64 {
	for {
		callCtx, cancel := context.WithTimeout(ctx, historyCallTimeout)
		resp, err := c.client.Get(callCtx, c.prefix)
		cancel()
		if err == nil {
			return resp.Header.Revision + 1
		}
		if ctx.Err() != nil {
			fail("the store never responded: %v", err)
		}
	}
}

// recordEvents watches all keys from a revision, and returns the number of events.
func recordEvents(ctx context.Context, c *check, output *recorder, nextRevision *atomic.Int64) int {
	count := 0
	for {
		channel := c.client.Watch(clientv3.WithRequireLeader(ctx), c.prefix, clientv3.WithPrefix(), clientv3.WithRev(nextRevision.Load()))
		for response := range channel {
			if err := response.Err(); err != nil && ctx.Err() == nil && !isLeaderLoss(err) {
				fail("the watch from %d was cancelled: %v", nextRevision.Load(), err)
			}
			for _, event := range response.Events {
				value, _ := strconv.ParseUint(string(event.Kv.Value), 10, 64)
				output.writeLine(watchEvent{
					Type: "event", Revision: event.Kv.ModRevision, Key: string(event.Kv.Key), Value: value,
					Created: event.IsCreate(), Deleted: event.Type == clientv3.EventTypeDelete,
				})
				nextRevision.Store(event.Kv.ModRevision + 1)
				count++
			}
		}
		if ctx.Err() != nil {
			return count
		}
		// With WithRequireLeader, the channel closes when there is no leader. Reopen it shortly.
		time.Sleep(historyInterval)
	}
}

// isLeaderLoss tells whether an error comes from an election, in which etcd closes watches too: it
// rejects the watch, or the login before it.
func isLeaderLoss(err error) bool {
	for _, cause := range []error{rpctypes.ErrNoLeader, rpctypes.ErrTimeout} {
		if strings.Contains(err.Error(), cause.Error()) {
			return true
		}
	}
	return false
}

// lastWrite makes the final write and returns its revision. The watch has seen every event once it
// reaches that revision.
func lastWrite(ctx context.Context, c *check, output *recorder, clk clock, valueCounter *atomic.Uint64) int64 {
	for {
		// Use a new key for each attempt, so that a lost response does not look like a duplicate
		// write.
		o := operation{Type: "operation", Client: finalWriteClientID, Action: "put", Value: valueCounter.Add(1)}
		o.Key = fmt.Sprintf("%s~%d", c.prefix, o.Value)
		o.Call = clk.now()
		callCtx, cancel := context.WithTimeout(ctx, historyCallTimeout)
		resp, err := c.client.Put(callCtx, o.Key, strconv.FormatUint(o.Value, 10))
		cancel()
		o.End = clk.now()
		if err == nil {
			o.Revision = resp.Header.Revision
			output.writeLine(o)
			return o.Revision
		}
		o.Error = err.Error()
		output.writeLine(o)
		if ctx.Err() != nil {
			fail("the store did not accept the last write: %v", err)
		}
	}
}

// worker runs operations sequentially.
type worker struct {
	id           int
	client       *clientv3.Client
	prefix       string
	valueCounter *atomic.Uint64
	clock        clock
	// lastModRevision holds the mod revision that the last get of each key returned.
	lastModRevision map[string]int64
}

func (w *worker) runRandomOperation(ctx context.Context) operation {
	epoch := time.Now().UnixNano() / int64(historyEpoch)
	key := fmt.Sprintf("%s%d/%d", w.prefix, epoch, rand.Intn(historyKeys))
	o := operation{Type: "operation", Client: w.id, Key: key}
	callCtx, cancel := context.WithTimeout(ctx, historyCallTimeout)
	defer cancel()
	var err error
	choice := rand.Intn(100)
	o.Call = w.clock.now()
	switch {
	case choice < 45:
		o.Action, o.Value = "put", w.valueCounter.Add(1)
		var resp *clientv3.PutResponse
		if resp, err = w.client.Put(callCtx, key, strconv.FormatUint(o.Value, 10)); err == nil {
			o.Revision = resp.Header.Revision
		}
	case choice < 65:
		o.Action, o.Value, o.ExpectedRevision = "swap", w.valueCounter.Add(1), w.lastModRevision[key]
		var resp *clientv3.TxnResponse
		resp, err = w.client.Txn(callCtx).
			If(clientv3.Compare(clientv3.ModRevision(key), "=", o.ExpectedRevision)).
			Then(clientv3.OpPut(key, strconv.FormatUint(o.Value, 10))).Commit()
		if err == nil {
			o.Revision, o.Succeeded = resp.Header.Revision, resp.Succeeded
		}
	case choice < 70:
		o.Action = "delete"
		var resp *clientv3.DeleteResponse
		if resp, err = w.client.Delete(callCtx, key); err == nil {
			o.Revision, o.Succeeded = resp.Header.Revision, resp.Deleted == 1
		}
	default:
		o.Action = "get"
		var resp *clientv3.GetResponse
		if resp, err = w.client.Get(callCtx, key); err == nil {
			o.Revision = resp.Header.Revision
			w.lastModRevision[key] = 0
			if len(resp.Kvs) == 1 {
				o.SeenValue, _ = strconv.ParseUint(string(resp.Kvs[0].Value), 10, 64)
				o.SeenRevision = resp.Kvs[0].ModRevision
				w.lastModRevision[key] = o.SeenRevision
			}
		}
	}
	o.End = w.clock.now()
	if err != nil {
		o.Error = err.Error()
	}
	return o
}
