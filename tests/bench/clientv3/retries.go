package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// retryingCluster has the operations of a run that injects faults. They retry failed requests.
type retryingCluster struct {
	*cluster
	// memberClients has a client for each member that connects only to that member.
	memberClients map[*member]*clientv3.Client
	// The run fails if an operation has not succeeded after retryTimeout.
	retryTimeout time.Duration
	retryLog     *log.Logger
}

func (c *cluster) withRetries(timeout time.Duration, retryLog *log.Logger) *retryingCluster {
	memberClients := map[*member]*clientv3.Client{}
	for _, m := range c.members {
		memberClients[m] = c.connectTo(m)
	}
	return &retryingCluster{cluster: c, memberClients: memberClients, retryTimeout: timeout, retryLog: retryLog}
}

func (c *retryingCluster) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-c.ctx.Done():
		panic(c.ctx.Err())
	}
}

// eventually repeats an attempt until it does not panic. To fail the run without a retry, an
// attempt calls c.fail.
func (c *retryingCluster) eventually(what string, timeout time.Duration, attempt func(context.Context)) {
	try := func() (cause any) {
		ctx, cancel := context.WithTimeout(c.ctx, timeout)
		defer cancel()
		defer func() { cause = recover() }()
		attempt(ctx)
		return nil
	}
	deadline := time.Now().Add(c.retryTimeout)
	for cause := try(); cause != nil; cause = try() {
		c.retryLog.Printf("%s: %v", what, cause)
		if time.Now().After(deadline) {
			panic(fmt.Sprintf("%s: no success within %v: %v", what, c.retryTimeout, cause))
		}
		c.sleep(200 * time.Millisecond)
	}
}

func (c *retryingCluster) others(m *member) []*member {
	return slices.DeleteFunc(slices.Clone(c.members), func(other *member) bool { return other == m })
}

// waitHealthy waits until every member is ready and serves a write. It returns the leader.
func (c *retryingCluster) waitHealthy() (leader *member) {
	c.eventually("recovery", shortTimeout, func(ctx context.Context) {
		leaders := 0
		for _, m := range c.members {
			httpGet(ctx, m.clientURL+"/readyz")
			must(c.memberClients[m].Put(ctx, "healthy", m.name))
			if status := must(c.Status(ctx, m.clientURL)); status.Leader == status.Header.MemberId {
				leader, leaders = m, leaders+1
			}
		}
		expect("leaders", leaders, 1)
	})
	return leader
}

// replace removes a member, and adds it again as a learner with an empty data directory. Each step
// is idempotent.
func (c *retryingCluster) replace(m *member) {
	client := c.memberClients[c.others(m)[0]]
	find := func(ctx context.Context) (id uint64, isLearner bool) {
		for _, candidate := range must(client.MemberList(ctx)).Members {
			if slices.Contains(candidate.PeerURLs, m.peerURL) {
				return candidate.ID, candidate.IsLearner
			}
		}
		return 0, false
	}
	c.stop(m, syscall.SIGKILL)
	c.eventually("member remove", shortTimeout, func(ctx context.Context) {
		if id, _ := find(ctx); id != 0 {
			must(client.MemberRemove(ctx, id))
		}
	})
	check(os.RemoveAll(c.dataDir(m)))
	c.eventually("member add", shortTimeout, func(ctx context.Context) {
		if id, _ := find(ctx); id == 0 {
			must(client.MemberAddAsLearner(ctx, []string{m.peerURL}))
		}
	})
	c.start(m, "existing")
	c.eventually("member promote", shortTimeout, func(ctx context.Context) {
		if id, isLearner := find(ctx); isLearner {
			must(client.MemberPromote(ctx, id))
		}
	})
}

// metric returns the value of one of a member's metrics, summed over all its labels. A metric that
// the member does not report is an error, and not zero.
func (c *retryingCluster) metric(m *member, name string) (sum int) {
	c.eventually(name, shortTimeout, func(ctx context.Context) {
		var values []float64
		for line := range strings.Lines(httpGet(ctx, m.clientURL+"/metrics")) {
			if strings.HasPrefix(line, name+" ") || strings.HasPrefix(line, name+"{") {
				fields := strings.Fields(line)
				values = append(values, must(strconv.ParseFloat(fields[len(fields)-1], 64)))
			}
		}
		if len(values) == 0 {
			panic(m.name + " does not report it")
		}

		for _, value := range values {
			sum += int(value)
		}
	})
	return sum
}
