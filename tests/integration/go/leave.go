package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// leave writes, watches and keeps a lease alive on several connections, while the caller removes or
// stops a member. Nothing may fail.
func leave(ctx context.Context, c *check) {
	const clients = 9
	var ready, done sync.WaitGroup
	ready.Add(clients)
	start := make(chan struct{})

	for i := range clients {
		done.Go(func() {
			client, err := clientv3.New(c.config)
			must("client", err)
			defer client.Close()

			key := fmt.Sprint(c.prefix, i)
			lease, err := client.Grant(ctx, 20)
			must("grant", err)
			renewals, err := client.KeepAlive(ctx, lease.ID)
			must("keep alive", err)
			watch := client.Watch(ctx, key, clientv3.WithCreatedNotify())
			<-watch
			ready.Done()
			<-start

			for deadline := time.Now().Add(c.duration); time.Now().Before(deadline); {
				put, err := client.Put(ctx, key, "", clientv3.WithLease(lease.ID))
				must("put", err)
				response := <-watch
				if len(response.Events) != 1 || response.Events[0].Kv.ModRevision != put.Header.Revision {
					fail("the watch missed revision %d: %v", put.Header.Revision, response.Err())
				}

				select {
				case _, isOpen := <-renewals:
					if !isOpen {
						fail("the lease is no longer kept alive")
					}
				default:
				}
			}
		})
	}

	ready.Wait()
	fmt.Println("READY")
	close(start)
	done.Wait()
}
