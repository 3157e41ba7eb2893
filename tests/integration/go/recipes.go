package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/v3/concurrency"
	recipe "go.etcd.io/etcd/client/v3/experimental/recipes"
)

// recipes runs etcd's recipes: the read-write mutex, queues and barriers.
func recipes(ctx context.Context, c *check) {
	readWriteMutex(c)
	queues(c)
	barriers(c)
}

// runWorkers runs workers, each with its own session, and waits for all of them.
func runWorkers(c *check, work func(number int, session *concurrency.Session)) {
	var group sync.WaitGroup
	for number := range workers {
		session := newSession(c, 30)
		group.Go(func() {
			defer session.Close()
			work(number, session)
		})
	}
	group.Wait()
}

func readWriteMutex(c *check) {
	const rounds = 8
	var readers, writers atomic.Int32
	runWorkers(c, func(number int, session *concurrency.Session) {
		for round := range rounds {
			mutex := recipe.NewRWMutex(session, c.prefix+"rwmutex")
			if (number+round)%workers == 0 {
				must("lock", mutex.Lock())
				if writers.Add(1) != 1 || readers.Load() != 0 {
					fail("the write lock is not exclusive")
				}
				writers.Add(-1)
				must("unlock", mutex.Unlock())
				continue
			}
			must("lock for reading", mutex.RLock())
			readers.Add(1)
			if writers.Load() != 0 {
				fail("a reader and a writer hold the lock")
			}
			time.Sleep(5 * time.Millisecond)
			readers.Add(-1)
			must("unlock after reading", mutex.RUnlock())
		}
	})

	// All readers hold the lock together. Otherwise this waits until the command times out.
	var holding sync.WaitGroup
	holding.Add(workers)
	runWorkers(c, func(_ int, session *concurrency.Session) {
		mutex := recipe.NewRWMutex(session, c.prefix+"rwmutex")
		must("lock for reading", mutex.RLock())
		holding.Done()
		holding.Wait()
		must("unlock after reading", mutex.RUnlock())
	})
}

func queues(c *check) {
	queue := recipe.NewQueue(c.client, c.prefix+"queue")
	for number := range 10 {
		c.ok("enqueue", queue.Enqueue(fmt.Sprint(number)))
	}
	for number := range 10 {
		value, err := queue.Dequeue()
		c.ok("dequeue", err)
		c.equal("first in, first out", value, number)
	}
	// A client that dequeues from an empty queue waits, and no item is dequeued twice.
	var lock sync.Mutex
	dequeued := map[string]int{}
	var group sync.WaitGroup
	for range workers {
		group.Go(func() {
			for range 5 {
				value, err := queue.Dequeue()
				must("dequeue", err)
				lock.Lock()
				dequeued[value]++
				lock.Unlock()
			}
		})
	}
	for number := range workers * 5 {
		c.ok("enqueue", queue.Enqueue(fmt.Sprint("item", number)))
	}
	group.Wait()
	c.equal("distinct items dequeued", len(dequeued), workers*5)

	priorityQueue := recipe.NewPriorityQueue(c.client, c.prefix+"priorities")
	for _, priority := range []uint16{3, 1, 2, 1} {
		c.ok("enqueue", priorityQueue.Enqueue(fmt.Sprint(priority), priority))
	}
	for _, priority := range []uint16{1, 1, 2, 3} {
		value, err := priorityQueue.Dequeue()
		c.ok("dequeue", err)
		c.equal("smallest first", value, priority)
	}
}

func barriers(c *check) {
	barrier := recipe.NewBarrier(c.client, c.prefix+"barrier")
	c.ok("hold", barrier.Hold())
	if barrier.Hold() == nil {
		fail("Hold succeeded on a barrier that was already held")
	}
	var released atomic.Bool
	runWorkers(c, func(number int, _ *concurrency.Session) {
		if number == 0 {
			time.Sleep(100 * time.Millisecond)
			released.Store(true)
			must("release", recipe.NewBarrier(c.client, c.prefix+"barrier").Release())
			return
		}
		must("wait", recipe.NewBarrier(c.client, c.prefix+"barrier").Wait())
		if !released.Load() {
			fail("a barrier that is held lets a client through")
		}
	})
	c.ok("wait at a barrier that is not held", barrier.Wait())

	var enterCalls, leaveCalls atomic.Int32
	runWorkers(c, func(_ int, session *concurrency.Session) {
		doubleBarrier := recipe.NewDoubleBarrier(session, c.prefix+"double", workers)
		enterCalls.Add(1)
		must("enter", doubleBarrier.Enter())
		if enterCalls.Load() != workers {
			fail("entered before all workers arrived")
		}
		leaveCalls.Add(1)
		must("leave", doubleBarrier.Leave())
		if leaveCalls.Load() != workers {
			fail("left before all workers called Leave")
		}
	})
	c.assertions += 2
}
