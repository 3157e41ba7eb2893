package main

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// workers is the number of concurrent clients in each contention test.
const workers = 4

func newSession(c *check, ttl int) *concurrency.Session {
	session, err := concurrency.NewSession(c.client, concurrency.WithTTL(ttl))
	c.ok("session", err)
	return session
}

func session(ctx context.Context, c *check) {
	session := newSession(c, 5)
	_, err := c.client.Put(ctx, c.prefix+"a", "", clientv3.WithLease(session.Lease()))
	c.ok("put", err)
	// Outlast the lease's TTL, so that only keep-alives can keep it alive.
	select {
	case <-session.Done():
		fail("the session expired")
	case <-time.After(6 * time.Second):
	}
	got, err := c.client.Get(ctx, c.prefix+"a")
	c.ok("get", err)
	c.equal("keys attached to a live session's lease", got.Count, 1)
	c.ok("close", session.Close())
	got, err = c.client.Get(ctx, c.prefix+"a")
	c.ok("get", err)
	c.equal("keys left after the session closed", got.Count, 0)
}

func mutex(ctx context.Context, c *check) {
	const rounds = 10
	var countersLock sync.Mutex
	holders, acquisitions := 0, 0
	runWorkers(c, func(_ int, session *concurrency.Session) {
		mutex := concurrency.NewMutex(session, c.prefix+"lock")
		for range rounds {
			must("lock", mutex.Lock(ctx))
			countersLock.Lock()
			holders++
			acquisitions++
			if holders != 1 {
				fail("%d workers hold the lock", holders)
			}
			countersLock.Unlock()
			// The OpGet makes the transaction linearizable. Without it, etcd would use local state,
			// which may be stale.
			ownerCheck, err := c.client.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpGet(mutex.Key())).Commit()
			if err != nil || !ownerCheck.Succeeded {
				fail("Lock succeeded, but the IsOwner transaction failed: %v", err)
			}
			countersLock.Lock()
			holders--
			countersLock.Unlock()
			must("unlock", mutex.Unlock(ctx))
		}
	})
	c.equal("rounds", acquisitions, workers*rounds)

	holder, waiter := newSession(c, 10), newSession(c, 10)
	first, second := concurrency.NewMutex(holder, c.prefix+"try"), concurrency.NewMutex(waiter, c.prefix+"try")
	c.ok("try a free lock", first.TryLock(ctx))
	c.fails("try a held lock", second.TryLock(ctx), concurrency.ErrLocked)
	// Closing a session releases its locks.
	c.ok("close", holder.Close())
	c.ok("lock after the holder's session closed", second.Lock(ctx))
	c.ok("close", waiter.Close())
}

func election(ctx context.Context, c *check) {
	observer := concurrency.NewElection(newSession(c, 10), c.prefix+"election")
	_, err := observer.Leader(ctx)
	c.fails("no leader yet", err, concurrency.ErrElectionNoLeader)
	observeCtx, stop := context.WithCancel(ctx)
	defer stop()
	observations := observer.Observe(observeCtx)

	electedWorkers := make(chan int)
	resign := make(chan struct{})
	var group sync.WaitGroup
	for worker := range workers {
		session := newSession(c, 10)
		group.Go(func() {
			defer session.Close()
			candidate := concurrency.NewElection(session, c.prefix+"election")
			must("campaign", candidate.Campaign(ctx, fmt.Sprint(worker)))
			electedWorkers <- worker
			<-resign
			must("proclaim", candidate.Proclaim(ctx, fmt.Sprint(worker, " leaves")))
			must("resign", candidate.Resign(ctx))
		})
	}
	winners := map[int]bool{}
	for range workers {
		worker := <-electedWorkers
		winners[worker] = true
		leader, err := observer.Leader(ctx)
		c.ok("leader", err)
		c.equal("leader", string(leader.Kvs[0].Value), fmt.Sprint(worker))
		resign <- struct{}{}
	}
	group.Wait()
	c.equal("winners", len(winners), workers)
	observation := <-observations
	c.equal("the observer saw a leader", len(observation.Kvs), 1)
}

func softwareTransactionalMemory(ctx context.Context, c *check) {
	const accounts, transfers, total = 5, 20, 500
	for i := range accounts {
		_, err := c.client.Put(ctx, fmt.Sprintf("%s%d", c.prefix, i), strconv.Itoa(total/accounts))
		c.ok("put", err)
	}
	for _, isolation := range []concurrency.Isolation{
		concurrency.SerializableSnapshot, concurrency.Serializable, concurrency.RepeatableReads,
	} {
		var group sync.WaitGroup
		for worker := range workers {
			group.Go(func() {
				for i := range transfers {
					from := fmt.Sprintf("%s%d", c.prefix, (worker+i)%accounts)
					to := fmt.Sprintf("%s%d", c.prefix, (worker*3+i*2+1)%accounts)
					if from == to {
						continue
					}
					transfer := func(stm concurrency.STM) error {
						fromBalance, _ := strconv.Atoi(stm.Get(from))
						toBalance, _ := strconv.Atoi(stm.Get(to))
						stm.Put(from, strconv.Itoa(fromBalance-1))
						stm.Put(to, strconv.Itoa(toBalance+1))
						return nil
					}
					var err error
					for {
						_, err = concurrency.NewSTM(c.client, transfer,
							concurrency.WithIsolation(isolation), concurrency.WithAbortContext(ctx))
						// The second key is read serializably at the revision of the first read,
						// and the serving member may not have applied that revision yet. etcd
						// behaves the same.
						if err == nil || err.Error() != rpctypes.ErrFutureRev.Error() {
							break
						}
					}
					must("transfer", err)
				}
			})
		}
		group.Wait()
		got, err := c.client.Get(ctx, c.prefix, clientv3.WithPrefix())
		c.ok("get", err)
		sum := 0
		for _, pair := range got.Kvs {
			amount, err := strconv.Atoi(string(pair.Value))
			c.ok("amount", err)
			sum += amount
		}
		c.equal("sum of all accounts", sum, total)
	}
}
