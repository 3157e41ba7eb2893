package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// workload runs on a new cluster. The unit of size depends on the workload.
type workload struct {
	name  string
	size  int
	run   func(c *cluster, size int)
	flags []string
}

var workloads = []workload{
	{"requests", 20_000, requests, nil},
	{"steady", 10, steady, []string{"--client-cert-auth"}},
	{"tls", 20_000, putAndGet, []string{"--auto-tls"}},
	{"connections", 300, connectAndList, nil},
	{"tls-connections", 300, connectAndList, []string{"--auto-tls"}},
	{"fan-out", 3, fanOut, nil},
	{"deleted", 200_000, deletedKeys, nil},
	{"watched-delete", 100_000, watchedDelete, nil},
	{"long-keys", 100_000, longKeys, []string{"--quota-backend-bytes=67108864"}},
	{"lock", 50_000, lock, nil},
	{"rewritten", 60, rewrittenKeys, nil},
	{"mixed", 1000, mixedValueSizes, nil},
	{"pods", 50_000, pods, nil},
	{"gigabyte", 250_000, gigabyte, nil},
	{"churn", 120, churn, nil},
	{"watch", 100_000, resumeWatches, nil},
	{"large-values", 1000, largeValues, []string{"--quota-backend-bytes=134217728"}},
	{"lease-keys", 100_000, leaseKeys, nil},
	{"auth", 100_000, auth, nil},
	{"users", 500, users, []string{"--bcrypt-cost=4"}},
	{"expiry", 3000, expiry, nil},
	{"event-expiry", 30, eventExpiry, nil},
	{"hot-key", 20_000, hotKey, nil},
	{"idle", 3, idle, nil},
	{"million", 1_000_000, million, nil},
}

var (
	withPrefix = clientv3.WithPrefix()
	limitOne   = clientv3.WithLimit(1)
	randomPool = string(must(io.ReadAll(io.LimitReader(rand.NewChaCha8([32]byte{}), 16*mebibyte))))
)

// randomValue returns random bytes. They do not compress, which is MetaStore's worst case in the
// comparison, because only MetaStore compresses values.
func randomValue(bytes int) string {
	start := rand.IntN(len(randomPool) - bytes)
	return randomPool[start : start+bytes]
}

func key(prefix string, i int) string { return fmt.Sprintf("%s%08d", prefix, i) }

func expect(what string, got, want int) {
	if got != want {
		panic(fmt.Sprintf("%s: got %d, want %d", what, got, want))
	}
}

// load writes count keys in transactions, and returns the revision afterwards.
func (c *cluster) load(prefix string, count, valueBytes int, options ...clientv3.OpOption) int64 {
	batch := min(100, 1+(256<<10)/(len(prefix)+valueBytes))
	c.parallel((count+batch-1)/batch, 4, func(n int) {
		var puts []clientv3.Op
		for i := n * batch; i < min((n+1)*batch, count); i++ {
			puts = append(puts, clientv3.OpPut(key(prefix, i), randomValue(valueBytes), options...))
		}
		must(c.Txn(c.ctx).Then(puts...).Commit())
	})
	return c.revision()
}

func (c *cluster) revision() int64 { return must(c.Get(c.ctx, "none")).Header.Revision }
func (c *cluster) compact()        { must(c.Compact(c.ctx, c.revision(), clientv3.WithCompactPhysical())) }

func (c *cluster) defragment() {
	for _, m := range c.members {
		must(c.Defragment(c.ctx, m.clientURL))
	}
}

// measureRead measures a prefix read. The parameter want is the expected number of keys.
func (c *cluster) measureRead(measure string, repeats int, prefix string, want int, options ...clientv3.OpOption) {
	c.measureCPU(measure, repeats, 1, func(int) {
		expect(measure, len(must(c.Get(c.ctx, prefix, append(options, withPrefix)...)).Kvs), want)
	})
}

// get reads a key that must exist.
func (c *cluster) get(key string, options ...clientv3.OpOption) {
	expect(key, len(must(c.Get(c.ctx, key, options...)).Kvs), 1)
}

// list reads a prefix in pages at one revision, as kube-apiserver does, and returns the number of
// keys.
func (c *cluster) list(prefix string, pageSize, revision int64) (count int) {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	for {
		page := must(c.Get(c.ctx, prefix, end, clientv3.WithLimit(pageSize), clientv3.WithRev(revision)))
		count += len(page.Kvs)
		if !page.More {
			return count
		}
		prefix = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}

func (c *cluster) measureDelete(measure, prefix string, want int) {
	c.measureCPU(measure, 1, 1, func(int) { expect(measure, int(must(c.Delete(c.ctx, prefix, withPrefix)).Deleted), want) })
}

func (c *cluster) connectClients(count int) (clients []*clientv3.Client) {
	for range count {
		clients = append(clients, c.connect())
	}
	return clients
}

// watch returns when the watch is established.
func (c *cluster) watch(client *clientv3.Client, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	watch := client.Watch(c.ctx, key, append(options, clientv3.WithCreatedNotify())...)
	<-watch
	return watch
}

func receive(watch clientv3.WatchChan, events int) {
	for response := range watch {
		check(response.Err())
		if events -= len(response.Events); events <= 0 {
			break
		}
	}
	expect("missing events", events, 0)
}

func putAndGet(c *cluster, requests int) {
	clients := c.connectClients(16)
	for _, bytes := range []int{256, 4096} {
		prefix := fmt.Sprintf("/%d/", bytes)
		c.measureRequests(fmt.Sprintf("put of %d bytes, 64 clients", bytes), requests, 64, func(i int) {
			must(clients[i%16].Put(c.ctx, key(prefix, i), randomValue(bytes)))
		})
		c.measureRequests(fmt.Sprintf("get of %d bytes, 64 clients", bytes), requests, 64, func(i int) {
			expect("keys", len(must(clients[i%16].Get(c.ctx, key(prefix, rand.IntN(requests)))).Kvs), 1)
		})
	}
}

func requests(c *cluster, requests int) {
	c.report(row{"memory when empty", "MiB"}, c.memoryBytes()/mebibyte)
	putAndGet(c, requests)
	clients := c.connectClients(16)
	revisions := make([]int64, 64)
	c.measureRequests("compare-and-swap, 64 clients", requests, 64, func(i int) {
		name := key("/swap/", i%64)
		revisions[i%64] = c.compareAndSwap(clients[i%16], revisions[i%64], clientv3.OpPut(name, randomValue(256)))
	})
	c.measureRequests("transaction of 128 puts, 16 clients", 1+requests/20, 16, func(i int) {
		puts := make([]clientv3.Op, 128)
		for n := range puts {
			puts[n] = clientv3.OpPut(key("/txn/", i*128+n), randomValue(256))
		}
		must(clients[i%16].Txn(c.ctx).Then(puts...).Commit())
	})
}

func connectAndList(c *cluster, connections int) {
	const keys = 10_000
	c.load("/listed/", keys, 256)
	c.measureCPU("connect and get", connections, 1, func(i int) {
		client := c.connect()
		defer client.Close()
		expect("keys", len(must(client.Get(c.ctx, key("/listed/", i%keys))).Kvs), 1)
	})
	c.measureRead("list of 10,000 keys", 10, "/listed/", keys)
}

func fanOut(c *cluster, seconds int) {
	clients := c.connectClients(10)
	for _, load := range []struct{ watchers, rate int }{{100, 100}, {1000, 20}} {
		name := key("/fan-out/", load.watchers)
		watches := make([]clientv3.WatchChan, load.watchers)
		c.parallel(load.watchers, 10, func(i int) { watches[i] = c.watch(clients[i%10], name) })
		ticks := time.Tick(time.Second / time.Duration(load.rate))
		c.measureCPU(fmt.Sprintf("put with %d watchers, %d per second", load.watchers, load.rate), seconds*load.rate, 1, func(int) {
			<-ticks
			must(c.Put(c.ctx, name, randomValue(256)))
			for _, watch := range watches {
				receive(watch, 1)
			}
		})
	}
}

func deletedKeys(c *cluster, keys int) {
	c.load("/deleted/", keys, 100)
	c.measureDelete("delete by prefix", "/deleted/", keys)
	must(c.Put(c.ctx, "/deleted/live", ""))
	c.measureRead("count, before the compaction", 10, "/deleted/", 0, clientv3.WithCountOnly())
	c.measureRead("limit 1, before the compaction", 10, "/deleted/", 1, limitOne)
	c.measureCPU("compaction", 1, 1, func(int) { c.compact() })
	c.measureRead("limit 1, after the compaction", 100, "/deleted/", 1, limitOne)
	c.restart()
	c.measureRead("limit 1, after a restart", 100, "/deleted/", 1, limitOne)
}

func watchedDelete(c *cluster, keys int) {
	revision := c.load("/watched/", keys, 100)
	// Without a revision, a member that lags would also send the last puts.
	watch := c.watch(c.Client, "/watched/", withPrefix, clientv3.WithPrevKV(), clientv3.WithRev(revision+1))
	c.measureDelete("delete by prefix, under a watch with prev_kv", "/watched/", keys)
	receive(watch, keys)
}

func longKeys(c *cluster, keys int) {
	for round := range 20 {
		c.load(key("/long/", round)+randomValue(2048), keys/20, 0)
		must(c.Delete(c.ctx, "/long/", withPrefix))
		must(c.Put(c.ctx, "/long/live", ""))
		c.compact()
	}
	c.restart()
	c.defragment()
	c.measureRead("limit 1", 100, "/long/", 1, limitOne)
	c.report(row{"store files with one key left", "MiB"}, c.storeBytes()/mebibyte)
}

// lock measures a lock whose prefix has had many keys created and deleted, as if by earlier
// sessions.
func lock(c *cluster, sessions int) {
	for round := range sessions / 500 {
		c.load(key("/lock/", round), 500, 0)
		must(c.Delete(c.ctx, "/lock/", withPrefix))
		c.compact()
	}
	c.measureCPU("session, lock and unlock", 500, 1, func(int) {
		session := must(concurrency.NewSession(c.Client))
		mutex := concurrency.NewMutex(session, "/lock")
		check(mutex.Lock(c.ctx))
		check(mutex.Unlock(c.ctx))
		check(session.Close())
	})
}

func rewrittenKeys(c *cluster, rewrites int) {
	const keys = 5000
	revision := c.load("/leases/", keys, 500)
	for range rewrites {
		c.load("/leases/", keys, 500)
	}
	atOldRevision := clientv3.WithRev(revision)
	c.measureRead("limit 1 at the old revision", 10, "/leases/", 1, atOldRevision, limitOne)
	c.measureRead("list at the old revision", 10, "/leases/", keys, atOldRevision)
	c.measureRead("keys only at the old revision", 10, "/leases/", keys, atOldRevision, clientv3.WithKeysOnly())
	c.measureCPU("pages of 500 at the old revision", 10, 1, func(int) { expect("keys", c.list("/leases/", 500, revision), keys) })
	otherClient := c.connect()
	must(otherClient.Get(c.ctx, "none"))
	var latencies []float64
	c.withBackground(0, func() {
		c.get("/leases/", withPrefix, atOldRevision, limitOne)
		c.list("/leases/", 500, revision)
	}, func() {
		for range 200 {
			time.Sleep(2 * time.Millisecond)
			start := time.Now()
			must(otherClient.Get(c.ctx, key("/leases/", 0)))
			latencies = append(latencies, milliseconds(time.Since(start)))
		}
	})
	c.report(row{"p99 of another client's gets during lists at the old revision", "ms"}, quantile(latencies, 0.99))
	c.measureRead("list at the current revision", 10, "/leases/", keys)
	c.measureCPU("compaction", 1, 1, func(int) { c.compact() })
}

func mixedValueSizes(c *cluster, keys int) {
	for i := range keys {
		must(c.Put(c.ctx, key("/small/", i), randomValue(2048)))
		must(c.Put(c.ctx, key("/large/", i), randomValue(256<<10)))
	}
	c.measureRead("list of 2 KiB values between large ones", 10, "/small/", keys)
	c.measureRead("keys only of the large values", 10, "/large/", keys, clientv3.WithKeysOnly())
}

func pods(c *cluster, keys int) {
	revision := c.load("/pods/", keys, 4096)
	measurePages := func(measure string, pageSize int64) {
		c.measureCPU(measure, 2, 1, func(int) { expect("keys", c.list("/pods/", pageSize, revision), keys) })
	}
	measurePages("pages of 10,000", 10_000)
	measurePages("pages of 500", 500)
	c.measureRead("filter that finds nothing", 2, "/pods/", 0, clientv3.WithMinModRev(revision+1))
	c.measureRead("newest 10, sorted by revision", 2, "/pods/", min(keys, 10), clientv3.WithLimit(10), clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortDescend))
	c.measureRead("keys only", 2, "/pods/", keys, clientv3.WithKeysOnly())
	c.measureCPU("get of a random key, 32 clients", 1+keys/5, 32, func(int) { c.get(key("/pods/", rand.IntN(keys))) })
	hashAndSnapshot(c)
	c.parallel(keys/10, 32, func(int) { must(c.Put(c.ctx, key("/pods/", rand.IntN(keys)), randomValue(4096))) })
	measurePages("pages of 500, after writes to a tenth of the keys", 500)
	c.measureCPU("rewrite with compactions, per put", keys, 32, func(i int) {
		must(c.Put(c.ctx, key("/pods/", i), randomValue(4096)))
		// The interval is a multiple of the number of clients, so one client does all compactions,
		// in order.
		if i%(32*300) == 0 {
			c.compact()
		}
	})
	c.report(row{"store files after the rewrite", "MiB"}, c.storeBytes()/mebibyte)
	c.watch(c.Client, "/unrelated", clientv3.WithPrevKV())
	c.measureDelete("delete all, with an unrelated prev_kv watch", "/pods/", keys)
}

func hashAndSnapshot(c *cluster) {
	c.measureCPU("HashKV", 2, 1, func(int) { must(c.HashKV(c.ctx, c.members[0].clientURL, 0)) })
	c.measureCPU("snapshot", 1, 1, func(int) { must(io.Copy(io.Discard, must(c.SnapshotWithVersion(c.ctx)).Snapshot)) })
}

func gigabyte(c *cluster, keys int) {
	revision := c.load("/gigabyte/", keys, 4096)
	hashAndSnapshot(c)
	addresses := freeAddresses(2)
	learner := &member{name: "learner", clientURL: "http://" + addresses[0], peerURL: "http://" + addresses[1]}
	must(c.MemberAddAsLearner(c.ctx, []string{learner.peerURL}))
	c.mutex.Lock()
	c.members = append(c.members, learner)
	c.mutex.Unlock()
	c.measureCPU("a new member catches up", 1, 1, func(int) {
		c.start(learner, "existing")
		client := c.connectTo(learner)
		retry(c, func(ctx context.Context) (any, error) {
			return client.Get(ctx, "none", clientv3.WithSerializable(), clientv3.WithRev(revision))
		})
	})
}

// churn ages a store as Kubernetes does. Each round rewrites all Leases, replaces the oldest
// Events, and compacts up to the previous round.
func churn(c *cluster, rounds int) {
	const nodes, eventsPerRound, eventLifetime = 2000, 500, 10
	var liveLeases []clientv3.LeaseID
	c.measureCPU("one round", rounds, 1, func(round int) {
		previousRevision := c.revision()
		c.load("/leases/", nodes, 500)
		lease := must(c.Grant(c.ctx, 3600)).ID
		c.load(key("/events/", round*7919%100_000), eventsPerRound, 500, clientv3.WithLease(lease))
		if liveLeases = append(liveLeases, lease); len(liveLeases) > eventLifetime {
			must(c.Revoke(c.ctx, liveLeases[0]))
			liveLeases = liveLeases[1:]
		}
		must(c.Compact(c.ctx, previousRevision, clientv3.WithCompactPhysical()))
	})
	c.measureRead("list of the Events at the end", 20, "/events/", len(liveLeases)*eventsPerRound)
	c.measureRead("list of the Leases at the end", 20, "/leases/", nodes)
	c.report(row{"all files at the end", "MiB"}, c.diskBytes()/mebibyte)
}

func resumeWatches(c *cluster, revisions int) {
	const watchers = 2000
	c.parallel(revisions, 256, func(i int) { must(c.Put(c.ctx, key("/busy/", i%1000), randomValue(256))) })
	c.load("/quiet/", watchers, 0)
	c.measureCPU("2,000 watches from scattered revisions", 1, 1, func(int) {
		c.parallel(watchers, watchers, func(i int) {
			receive(c.Watch(c.ctx, key("/quiet/", i), clientv3.WithRev(1+rand.Int64N(int64(revisions)))), 1)
		})
	})
	c.measureCPU("2,000 watches from the start", 1, 1, func(int) {
		c.parallel(watchers, watchers, func(i int) { receive(c.Watch(c.ctx, key("/quiet/", i), clientv3.WithRev(1)), 1) })
	})
	c.measureCPU("one watch from the start", 1, 1, func(int) { receive(c.Watch(c.ctx, "/busy/", withPrefix, clientv3.WithRev(1)), revisions) })
}

func largeValues(c *cluster, puts int) {
	// With 50 keys, etcd sometimes exceeds the quota.
	const keys = 40
	ticks := time.Tick(20 * time.Millisecond)
	c.measurePeak("peak of all files", c.diskBytes, func() {
		c.measurePeak("peak of the store files, quota 128 MiB", c.storeBytes, func() {
			c.measureBurst("put of 1 MiB", puts, func(i int) {
				<-ticks
				must(c.Put(c.ctx, key("/large/", i%keys), randomValue(mebibyte)))
				if i%keys == keys-1 {
					c.compact()
				}
			})
		})
	})
	c.measureCPU("get of 1 MiB", 200, 1, func(i int) { c.get(key("/large/", i%min(puts, keys))) })
}

func leaseKeys(c *cluster, keys int) {
	lease := must(c.Grant(c.ctx, 3600)).ID
	c.load("/leased/", keys, 100, clientv3.WithLease(lease))
	c.measureCPU("time to live with keys", 3, 1, func(int) {
		expect("keys", len(must(c.TimeToLive(c.ctx, lease, clientv3.WithAttachedKeys())).Keys), keys)
	})
	c.measureCPU("revoke", 1, 1, func(int) { must(c.Revoke(c.ctx, lease)) })
}

// addUser adds a user and grants it a new role of the same name.
func (c *cluster) addUser(name string) {
	must(c.RoleAdd(c.ctx, name))
	must(c.UserAdd(c.ctx, name, "password"))
	must(c.UserGrantRole(c.ctx, name, name))
}

func users(c *cluster, count int) {
	c.measureCPU("add a user with a role", count, 1, func(i int) { c.addUser(key("user-", i)) })
}

// auth measures requests that check a non-root user's permission for every key of a lease.
func auth(c *cluster, keys int) {
	lease := must(c.Grant(c.ctx, 3600)).ID
	c.load("/leased/", keys, 100, clientv3.WithLease(lease))
	for _, name := range []string{"root", "user"} {
		c.addUser(name)
	}
	must(c.RoleGrantPermission(c.ctx, "user", "/leased/", clientv3.GetPrefixRangeEnd("/leased/"), clientv3.PermissionType(clientv3.PermReadWrite)))
	must(c.AuthEnable(c.ctx))
	c.measureCPU("login", 5, 1, func(int) { must(c.Authenticate(c.ctx, "user", "password")) })
	user := must(clientv3.New(clientv3.Config{Endpoints: c.Endpoints(), Logger: c.GetLogger(), Username: "user", Password: "password"}))
	defer user.Close()
	c.measureCPU("get as a user, 32 clients", 1+keys/10, 32, func(i int) { must(user.Get(c.ctx, key("/leased/", i))) })
	c.measureCPU("put with a large lease, as a user", 5, 1, func(i int) { must(user.Put(c.ctx, key("/leased/", i), "", clientv3.WithLease(lease))) })
	// KeepAliveOnce would also measure a login, because the client authenticates for each new
	// stream.
	stream := must(clientv3.RetryLeaseClient(user).LeaseKeepAlive(c.ctx))
	c.measureCPU("keep-alive of a large lease, as a user", 5, 1, func(int) {
		check(stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(lease)}))
		expect("TTL", int(must(stream.Recv()).TTL), 3600)
	})
}

func expiry(c *cluster, leases int) {
	deletions := c.watch(c.Client, "/expiring/", withPrefix, clientv3.WithFilterPut())
	before := c.settle()
	c.measureWallTime("from the first grant until all keys are gone", func() {
		c.parallel(leases, 64, func(i int) {
			must(c.Put(c.ctx, key("/expiring/", i), "", clientv3.WithLease(must(c.Grant(c.ctx, 2)).ID)))
		})
		receive(deletions, leases)
	})
	c.report(row{"grant, put and expiry", "CPU ms"}, milliseconds(c.settle()-before)/float64(leases))
}

// eventExpiry lets the leases of many Events expire at once, as they do one TTL after an election.
func eventExpiry(c *cluster, leases int) {
	const batch = 100
	ttl := int64(10 + leases/3)
	c.parallel(leases, 4, func(n int) {
		withLease := clientv3.WithLease(must(c.Grant(c.ctx, ttl)).ID)
		var puts []clientv3.Op
		for i := range eventsPerLease {
			name := key(fmt.Sprintf("%sns-%d/event-", eventPrefix, i/5), n*eventsPerLease+i)
			if puts = append(puts, clientv3.OpPut(name, randomValue(eventBytes), withLease)); len(puts) == batch {
				must(c.Txn(c.ctx).Then(puts...).Commit())
				puts = nil
			}
		}
	})

	c.restart()
	liveLeases := func() int { return len(retry(c, c.Leases).Leases) }
	expect("leases", liveLeases(), leases)
	waitForFewerThan := func(count int) {
		for liveLeases() >= count {
			time.Sleep(200 * time.Millisecond)
		}
	}

	var slowest time.Duration
	c.measureCPU("leases of 1,000 keys expire at once, under ten puts per second", 1, 1, func(int) {
		c.withBackground(100*time.Millisecond, func() {
			start := time.Now()
			retry(c, func(ctx context.Context) (any, error) { return c.Put(ctx, "/other", "") })
			slowest = max(slowest, time.Since(start))
		}, func() {
			waitForFewerThan(leases)
			c.measureWallTime("from the first expiry to the last", func() { waitForFewerThan(1) })
		})
	})
	c.report(row{"slowest put", "ms"}, milliseconds(slowest))
}

func hotKey(c *cluster, versions int) {
	first := c.revision() + 1
	c.parallel(versions, 256, func(int) { must(c.Put(c.ctx, "/hot", randomValue(256))) })
	c.measureCPU("get at an old revision", 1000, 1, func(int) { c.get("/hot", clientv3.WithRev(first+rand.Int64N(int64(versions)))) })
	c.measureCPU("get at the current revision", 1000, 1, func(int) { c.get("/hot") })
}

func idle(c *cluster, seconds int) {
	c.measureCPU("one second", seconds, 1, func(int) { time.Sleep(time.Second) })
	c.report(row{"all files", "MiB"}, c.diskBytes()/mebibyte)
}

func million(c *cluster, keys int) {
	c.load("/million/", keys, 256)
	c.load("/million/", keys/5, 256)
	c.measureRead("first page of 500", 3, "/million/", min(keys, 500), clientv3.WithLimit(500))
	c.compact()
	slowest := time.Duration(0)
	c.withBackground(time.Millisecond, func() {
		start := time.Now()
		// etcd may time out while it defragments.
		if _, err := c.Put(c.ctx, "/other", ""); err != nil && c.server.name != "etcd" {
			panic(err)
		}
		slowest = max(slowest, time.Since(start))
	}, func() { c.measureWallTime("defragmentation under writes", c.defragment) })
	c.report(row{"slowest put during the defragmentation", "ms"}, milliseconds(slowest))
	c.measureWallTime("second defragmentation", c.defragment)
	c.measureWallTime("restart", c.restart)
	c.measureCPU("delete by prefix", 1, 1, func(int) {
		// The request can time out on either server. It is still applied.
		if _, err := c.Delete(c.ctx, "/million/", withPrefix); !errors.Is(err, rpctypes.ErrTimeout) {
			check(err)
		}
		// Wait for the deletion with a put, which is applied after it. A read might overtake the
		// deletion.
		retry(c, func(ctx context.Context) (any, error) { return c.Put(ctx, "/other", "") })
		// The read may reach another member, which is still deleting.
		left := retry(c, func(ctx context.Context) (*clientv3.GetResponse, error) {
			return c.Get(ctx, "/million/", withPrefix, clientv3.WithCountOnly())
		})
		expect("keys left", int(left.Count), 0)
	})
}
