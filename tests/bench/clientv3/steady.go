package main

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// steady sends writes that arrive one by one, as under Kubernetes. One client for each member
// watches all keys, and renews objects by compare-and-swap.
func steady(c *cluster, seconds int) {
	const (
		prefix, objectBytes = "/registry/leases/kube-node-lease/node-", 600
		slicesPerSecond     = 2
		// No slice writes a key twice, so the writes never conflict.
		keys = 1000
	)
	var clients []*clientv3.Client
	for _, m := range c.members {
		clients = append(clients, c.connectTo(m))
	}
	revisions := make([]int64, keys)
	renew := func(i int) {
		write := clientv3.OpPut(key(prefix, i%keys), randomValue(objectBytes))
		revisions[i%keys] = c.compareAndSwap(clients[i%len(clients)], revisions[i%keys], write)
	}
	c.parallel(keys, 16, renew)

	var watches []clientv3.WatchChan
	// Without a revision, a member that lags would also send the last of those writes.
	fromNow := clientv3.WithRev(c.revision() + 1)
	for _, client := range clients {
		watches = append(watches, c.watch(client, prefix, withPrefix, clientv3.WithPrevKV(), fromNow))
	}

	for _, rate := range []int{100, 1000} {
		writes := rate / slicesPerSecond
		latencies := make([]float64, seconds*rate)
		total := c.inSlices(seconds*slicesPerSecond, func(n int) {
			var group sync.WaitGroup
			for _, watch := range watches {
				group.Go(func() { c.try(func() { receive(watch, writes) }) })
			}

			// Each server gets the same Poisson arrivals.
			gaps, due := rand.New(rand.NewPCG(uint64(rate), uint64(n))), time.Now()
			for i := n * writes; i < (n+1)*writes; i++ {
				due = due.Add(time.Duration(gaps.ExpFloat64() / float64(rate) * float64(time.Second)))
				time.Sleep(time.Until(due))
				group.Go(func() {
					start := time.Now()
					c.try(func() { renew(i) })
					latencies[i] = milliseconds(time.Since(start))
				})
			}
			group.Wait()
			check(c.ctx.Err())
		})
		c.reportRequests(fmt.Sprintf("compare-and-swap, %d per second", rate), total, latencies)
	}
}
