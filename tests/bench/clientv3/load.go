package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// runLoad is the command `load`. It writes to a member that is already running, for archiver.sh.
func runLoad(arguments []string) {
	flags := flag.NewFlagSet("load", flag.ExitOnError)
	endpoint := flags.String("endpoint", "127.0.0.1:2379", "the member to write to")
	keys := flags.Int("keys", 100_000, "number of keys")
	clients := flags.Int("clients", 64, "number of concurrent requests")
	usePods := flags.Bool("pods", false, "write Pods of 2 KB instead of 256 random bytes")
	batch := flags.Int("fill", 0, "write each key once, in transactions of this many puts; 0 puts random keys instead")
	length := flags.Duration("duration", 5*time.Second, "how long to put random keys")
	rate := flags.Int("rate", 0, "puts of random keys per second; 0 is unlimited")
	check(flags.Parse(arguments))
	if flags.NArg() > 0 || *keys < 1 || *clients < 1 || *batch < 0 || *rate < 0 {
		flags.Usage()
		os.Exit(2)
	}

	c := &cluster{members: []*member{{clientURL: "http://" + *endpoint}}}
	c.ctx, c.fail = context.WithCancelCause(context.Background())
	connections := c.connectClients(min(*clients, 16))
	commit := func(i, firstKey, endKey int) error {
		var puts []clientv3.Op
		for number := firstKey; number < endKey; number++ {
			value := randomValue(256)
			if *usePods {
				value = randomPod()
			}
			puts = append(puts, clientv3.OpPut(fmt.Sprintf("bench/%020d", number), value))
		}
		request := puts[0]
		if len(puts) > 1 {
			request = clientv3.OpTxn(nil, puts, nil)
		}

		ctx, cancel := context.WithTimeout(c.ctx, time.Minute)
		defer cancel()
		_, err := connections[i%len(connections)].Do(ctx, request)
		return err
	}

	c.try(func() {
		if *batch > 0 {
			c.parallel((*keys+*batch-1) / *batch, *clients, func(i int) {
				check(commit(i, i**batch, min((i+1)**batch, *keys)))
			})
			return
		}
		c.measurePuts(*clients, *rate, *length, func(client int) error {
			number := rand.IntN(*keys)
			return commit(client, number, number+1)
		})
	})
	if err := context.Cause(c.ctx); err != nil {
		log.Fatalf("load: %v", err)
	}
}

// measurePuts calls put for a while, and prints a line of JSON. With a rate, a latency starts when
// the put was due, so a stall also counts for the puts that it delayed. A failed put fails the run.
func (c *cluster) measurePuts(clients, rate int, length time.Duration, put func(client int) error) {
	var mutex sync.Mutex
	var latencies []float64
	start := time.Now()
	c.parallel(clients, clients, func(client int) {
		for i := client; c.ctx.Err() == nil; i += clients {
			due := time.Now()
			if rate > 0 {
				due = start.Add(time.Duration(i) * time.Second / time.Duration(rate))
			}
			if due.Sub(start) >= length {
				return
			}

			time.Sleep(time.Until(due))
			check(put(client))
			latency := float64(time.Since(due).Microseconds())
			mutex.Lock()
			latencies = append(latencies, latency)
			mutex.Unlock()
		}
	})
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{"puts": len(latencies), "p99_us": quantile(latencies, 0.99)}))
}

// randomPod returns a Pod that compresses as real ones do: names, addresses and IDs vary, and the
// rest repeats, as in a cluster with a few hundred workloads.
func randomPod() string {
	workload, node := rand.IntN(300), rand.IntN(250)
	id := func() string { return fmt.Sprintf("%016x%016x", rand.Uint64(), rand.Uint64()) }
	created := time.Unix(1_790_000_000+rand.Int64N(30*86_400), 0).UTC().Format(time.RFC3339)
	return fmt.Sprintf(podTemplate, workload, node, rand.IntN(1<<20), rand.IntN(254), created, id(), id(), id()+id())
}

const podTemplate = `{"apiVersion":"v1","kind":"Pod","metadata":{"name":"service-%[1]d-%[3]x",` +
	`"generateName":"service-%[1]d-","namespace":"team-%[1]d","uid":"%[6]s","creationTimestamp":"%[5]s",` +
	`"labels":{"app.kubernetes.io/name":"service-%[1]d","app.kubernetes.io/part-of":"shop"},` +
	`"annotations":{"prometheus.io/scrape":"true","prometheus.io/port":"8080"},` +
	`"ownerReferences":[{"apiVersion":"apps/v1","kind":"ReplicaSet","name":"service-%[1]d","uid":"%[7]s",` +
	`"controller":true,"blockOwnerDeletion":true}]},"spec":{"nodeName":"node-%[2]d.example.internal",` +
	`"serviceAccountName":"service-%[1]d","restartPolicy":"Always","dnsPolicy":"ClusterFirst",` +
	`"schedulerName":"default-scheduler","terminationGracePeriodSeconds":30,"containers":[{"name":"main",` +
	`"image":"registry.example.com/shop/service-%[1]d:1.0.0","args":["--listen=:8080"],` +
	`"env":[{"name":"LOG_LEVEL","value":"info"}],"ports":[{"name":"http","containerPort":8080,"protocol":"TCP"}],` +
	`"resources":{"requests":{"cpu":"100m","memory":"256Mi"},"limits":{"memory":"512Mi"}},` +
	`"volumeMounts":[{"name":"token","readOnly":true,"mountPath":"/var/run/secrets/kubernetes.io/serviceaccount"}],` +
	`"readinessProbe":{"httpGet":{"path":"/ready","port":8080,"scheme":"HTTP"},"periodSeconds":10}}],` +
	`"tolerations":[{"key":"node.kubernetes.io/not-ready","operator":"Exists","effect":"NoExecute","tolerationSeconds":300},` +
	`{"key":"node.kubernetes.io/unreachable","operator":"Exists","effect":"NoExecute","tolerationSeconds":300}]},` +
	`"status":{"phase":"Running","podIP":"10.0.%[2]d.%[4]d","startTime":"%[5]s","qosClass":"Burstable",` +
	`"conditions":[{"type":"Initialized","status":"True","lastTransitionTime":"%[5]s"},` +
	`{"type":"Ready","status":"True","lastTransitionTime":"%[5]s"}],` +
	`"containerStatuses":[{"name":"main","ready":true,"started":true,"restartCount":0,` +
	`"containerID":"containerd://%[8]s","state":{"running":{"startedAt":"%[5]s"}}}]}}`
