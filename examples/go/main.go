// Keys, a transaction, a lock, and a watch that survives a compaction, with etcd's Go client.
//
// Connects to a member on port 2379 (`make run`), or to ETCDCTL_ENDPOINTS:
// `cd examples/go && go run -mod=mod .`
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const prefix = "examples/go/"

func main() {
	endpoint := os.Getenv("ETCDCTL_ENDPOINTS")
	if endpoint == "" {
		endpoint = "http://127.0.0.1:2379"
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, DialTimeout: 5 * time.Second})
	check(err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_, err = client.Delete(ctx, prefix, clientv3.WithPrefix())
	check(err)

	fmt.Println("== put and get a key")
	colour := prefix + "colour"
	_, err = client.Put(ctx, colour, "blue")
	check(err)
	current, err := client.Get(ctx, colour)
	check(err)
	fmt.Printf("%s = %s\n", current.Kvs[0].Key, current.Kvs[0].Value)

	fmt.Println("== compare-and-swap")
	compareAndSwap := func() bool {
		unchanged := clientv3.Compare(clientv3.ModRevision(colour), "=", current.Kvs[0].ModRevision)
		response, err := client.Txn(ctx).If(unchanged).Then(clientv3.OpPut(colour, "green")).Commit()
		check(err)
		return response.Succeeded
	}
	// The second call fails, because the first one has changed the key.
	if !compareAndSwap() || compareAndSwap() {
		log.Fatal("expected only the first compare-and-swap to succeed")
	}

	fmt.Println("== one process at a time holds a lock, and loses it when its session ends")
	session, err := concurrency.NewSession(client, concurrency.WithTTL(30))
	check(err)
	lock := concurrency.NewMutex(session, prefix+"lock")
	check(lock.Lock(ctx))
	fmt.Println("locked")
	check(lock.Unlock(ctx))
	check(session.Close())

	fmt.Println("== watch from the first revision, which may have been compacted")
	_, err = client.Put(ctx, colour, "black")
	check(err)
	watchFrom(ctx, client, 1)
}

// watchFrom prints events starting at a revision until the colour is black. If that revision has
// been compacted, it lists the current keys and resumes from there.
func watchFrom(ctx context.Context, client *clientv3.Client, revision int64) {
	for response := range client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision)) {
		if response.CompactRevision > 0 {
			fmt.Println("compacted up to", response.CompactRevision)
			list, err := client.Get(ctx, prefix, clientv3.WithPrefix())
			check(err)
			for _, pair := range list.Kvs {
				fmt.Printf("now %s = %s\n", pair.Key, pair.Value)
			}
			// The resumed watch must receive this write.
			_, err = client.Put(ctx, prefix+"colour", "black")
			check(err)
			watchFrom(ctx, client, list.Header.Revision+1)
			return
		}
		check(response.Err())
		for _, event := range response.Events {
			fmt.Printf("%s %s\n", event.Type, event.Kv.Value)
			if string(event.Kv.Value) == "black" {
				return
			}
		}
	}
	log.Fatal("the watch ended")
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
