package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// watchWithResume writes and watches while the caller restarts members. The client resumes a broken
// watch automatically, and must deliver every event exactly once, in order.
func watchWithResume(ctx context.Context, c *check) {
	firstPut, err := c.client.Put(ctx, c.prefix+"start", "")
	c.ok("put", err)
	watchCtx, stop := context.WithCancel(ctx)
	defer stop()
	channel := c.client.Watch(clientv3.WithRequireLeader(watchCtx), c.prefix, clientv3.WithPrefix(),
		clientv3.WithRev(firstPut.Header.Revision), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
	created := <-channel
	c.equal("created", created.Created, true)

	var events []*clientv3.Event
	var lock sync.Mutex
	watchErr := make(chan error, 1)
	go func() {
		for {
			for response := range channel {
				if response.CompactRevision != 0 {
					watchErr <- fmt.Errorf("cancelled: %w", response.Err())
					return
				}
				lock.Lock()
				events = append(events, response.Events...)
				lock.Unlock()
			}
			if watchCtx.Err() != nil {
				return
			}
			// With WithRequireLeader, the channel closes when there is no leader. Resume after the
			// last event.
			next := firstPut.Header.Revision
			lock.Lock()
			if len(events) > 0 {
				next = events[len(events)-1].Kv.ModRevision + 1
			}
			lock.Unlock()
			channel = c.client.Watch(clientv3.WithRequireLeader(watchCtx), c.prefix,
				clientv3.WithPrefix(), clientv3.WithRev(next), clientv3.WithPrevKV())
		}
	}()

	fmt.Println("READY")
	acknowledged := map[int64]string{}
	deadline := time.Now().Add(c.duration)
	for i := 0; time.Now().Before(deadline); i++ {
		value := fmt.Sprint(i)
		callCtx, cancel := context.WithTimeout(ctx, 2*time.Second)
		put, err := c.client.Put(callCtx, fmt.Sprintf("%s%d", c.prefix, i%10), value)
		cancel()
		if err == nil {
			acknowledged[put.Header.Revision] = value
		}
	}
	c.equal("some writes were acknowledged", len(acknowledged) > 0, true)

	var lastPut *clientv3.PutResponse
	for {
		if lastPut, err = c.client.Put(ctx, c.prefix+"end", ""); err == nil {
			break
		}
		if ctx.Err() != nil {
			fail("the cluster did not recover: %v", err)
		}
	}
	for {
		lock.Lock()
		done := len(events) > 0 && events[len(events)-1].Kv.ModRevision >= lastPut.Header.Revision
		lock.Unlock()
		if done {
			break
		}
		select {
		case err := <-watchErr:
			fail("watch: %v", err)
		case <-ctx.Done():
			fail("the watch did not reach revision %d", lastPut.Header.Revision)
		case <-time.After(10 * time.Millisecond):
		}
	}
	stop()

	lock.Lock()
	defer lock.Unlock()
	previousRevision := firstPut.Header.Revision - 1
	values := map[string]string{}
	for _, event := range events {
		c.equal("revisions without gap", event.Kv.ModRevision, previousRevision+1)
		previousRevision = event.Kv.ModRevision
		if value, ok := acknowledged[event.Kv.ModRevision]; ok {
			c.equal("value of an acknowledged write", string(event.Kv.Value), value)
			delete(acknowledged, event.Kv.ModRevision)
		}
		previousValue, existed := values[string(event.Kv.Key)]
		c.equal("is create", event.IsCreate(), !existed)
		if existed {
			c.equal("previous value", string(event.PrevKv.Value), previousValue)
		}
		values[string(event.Kv.Key)] = string(event.Kv.Value)
	}
	c.equal("acknowledged writes that the watch missed", len(acknowledged), 0)
}
