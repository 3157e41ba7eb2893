// Measures the requests for which the Kubernetes API server's watch cache (the cacher) waits for
// watch progress.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/cacher/delegator"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/value/encrypt/identity"
	"k8s.io/client-go/kubernetes/scheme"
)

const (
	prefix        = "/configmaps"
	key           = prefix + "/default/0"
	objectCount   = 100
	writeInterval = 5 * time.Millisecond
)

var (
	etcd           = flag.String("etcd", "", "path of the etcd binary")
	metastore      = flag.String("metastore", "", "path of the MetaStore binary")
	metastoreFlags = flag.String("metastore-flags", "", "additional MetaStore flags, such as --enable-early-watch-progress=false")
	dataRoot       = flag.String("data", "", "parent of the data directories")
	samples        = flag.Int("samples", 31, "requests per row")

	// The cacher requests progress at most every 100 ms, so the wait depends on the time since the
	// previous request.
	pauses = []time.Duration{10 * time.Millisecond, 50 * time.Millisecond, 150 * time.Millisecond}
	value  = strings.Repeat("x", 1024)
)

type row struct {
	request       string
	pause, median time.Duration
}

func main() {
	flag.Parse()
	etcdRows, metastoreRows := measure(*etcd), measure(*metastore, strings.Fields(*metastoreFlags)...)
	fmt.Println("| Median latency | Pause between requests | etcd | MetaStore | Ratio |\n|---|--:|--:|--:|--:|")
	for i, r := range etcdRows {
		etcdMs, metastoreMs := r.median.Seconds()*1000, metastoreRows[i].median.Seconds()*1000
		fmt.Printf("| %s | %d ms | %.2f ms | %.2f ms | %.3f |\n", r.request, r.pause.Milliseconds(), etcdMs, metastoreMs, metastoreMs/etcdMs)
	}
}

func measure(binary string, flags ...string) (rows []row) {
	url, stopServer := startServer(binary, flags)
	defer stopServer()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute+time.Duration(*samples)*5*time.Second)
	defer cancel()
	client, otherClient := connect(url), connect(url)
	defer client.Close()
	defer otherClient.Close()

	// A second API server creates the objects and causes the conflicts.
	otherStorage := newCacherConfig(otherClient).Storage
	for i := range objectCount {
		object := &corev1.ConfigMap{Data: map[string]string{"value": value}}
		object.Namespace, object.Name = "default", fmt.Sprint(i)
		check(otherStorage.Create(ctx, must(objectKey(object)), object, newObject(), 0))
	}
	config := newCacherConfig(client)
	cache := must(cacher.NewCacherFromConfig(config))
	defer cache.Stop()
	check(cache.Wait(ctx))
	for !delegator.ConsistentReadSupported() {
		check(ctx.Err())
		time.Sleep(10 * time.Millisecond)
	}
	cachedStorage := cacher.NewCacheDelegator(cache, noFallback{config.Storage})
	defer cachedStorage.Stop()
	stopWrites := startWrites(ctx, otherClient)
	defer stopWrites()

	// sample records a request's median latency. The request calls begin, which pauses and then
	// starts the clock.
	sample := func(name string, request func(begin func())) {
		for _, pause := range pauses {
			latencies := make([]time.Duration, *samples)
			for i := range latencies {
				var start time.Time
				request(func() { time.Sleep(pause); start = time.Now() })
				latencies[i] = time.Since(start)
			}
			slices.Sort(latencies)
			rows = append(rows, row{name, pause, latencies[len(latencies)/2]})
		}
	}
	sample("consistent get", func(begin func()) {
		begin()
		check(cachedStorage.Get(ctx, key, storage.GetOptions{}, newObject()))
	})
	sample("consistent list", func(begin func()) {
		var list corev1.ConfigMapList
		begin()
		check(cachedStorage.GetList(ctx, prefix, storage.ListOptions{Recursive: true, Predicate: storage.Everything}, &list))
		if len(list.Items) != objectCount {
			panic("the list is incomplete")
		}
	})
	// Times the failed transaction, the wait for the cache, and the successful retry.
	sample("conflicting update", func(begin func()) {
		attempts := 0
		update := func(object runtime.Object, meta storage.ResponseMeta) (runtime.Object, *uint64, error) {
			if attempts++; attempts == 1 {
				check(otherStorage.GuaranteedUpdate(ctx, key, newObject(), false, nil, increment, nil))
				begin()
			}
			return increment(object, meta)
		}
		check(cachedStorage.GuaranteedUpdate(ctx, key, newObject(), false, nil, update, nil))
		if attempts != 2 {
			panic("expected exactly one conflict")
		}
	})
	return rows
}

// noFallback fails requests that bypass the cache, because they would not wait for progress.
type noFallback struct{ storage.Interface }

var errBypass = errors.New("the request bypassed the watch cache")

func (noFallback) Get(context.Context, string, storage.GetOptions, runtime.Object) error {
	return errBypass
}

func (noFallback) GetList(context.Context, string, storage.ListOptions, runtime.Object) error {
	return errBypass
}

func (noFallback) GuaranteedUpdate(context.Context, string, runtime.Object, bool, *storage.Preconditions, storage.UpdateFunc, runtime.Object) error {
	return errBypass
}

func newObject() runtime.Object { return &corev1.ConfigMap{} }

func newList() runtime.Object { return &corev1.ConfigMapList{} }

func objectKey(object runtime.Object) (string, error) {
	return storage.NamespaceKeyFunc(prefix+"/", object)
}

func increment(object runtime.Object, _ storage.ResponseMeta) (runtime.Object, *uint64, error) {
	updated := object.(*corev1.ConfigMap).DeepCopy()
	updated.Generation++
	return updated, nil, nil
}

func newCacherConfig(client *kubernetes.Client) cacher.Config {
	serializer := protobuf.NewSerializer(scheme.Scheme, scheme.Scheme)
	codec := scheme.Codecs.CodecForVersions(serializer, serializer, corev1.SchemeGroupVersion, corev1.SchemeGroupVersion)
	resource, versioner := corev1.Resource("configmaps"), storage.APIObjectVersioner{}
	parseKey := func(key string) (name, namespace string, err error) { return path.Base(key), "default", nil }
	store := must(etcd3.New(client, nil, codec, newObject, newList, parseKey, "/registry", prefix, resource,
		identity.NewEncryptCheckTransformer(), etcd3.NewDefaultLeaseManagerConfig(), etcd3.NewDefaultDecoder(codec, versioner), versioner))
	context.AfterFunc(client.Ctx(), store.Close)
	return cacher.Config{
		Storage: store, Codec: codec, Versioner: versioner, GroupResource: resource, ResourcePrefix: prefix,
		NewFunc: newObject, NewListFunc: newList, KeyFunc: objectKey, GetAttrsFunc: storage.DefaultNamespaceScopedAttr,
		EventsHistoryWindow: cacher.DefaultEventFreshDuration,
	}
}

// startWrites writes outside the watched prefix, so that the store's revision stays ahead of the
// cache's.
func startWrites(ctx context.Context, client *kubernetes.Client) (stop func()) {
	done := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		for i, ticks := 0, time.Tick(writeInterval); ; i++ {
			select {
			case <-done:
				return
			case <-ticks:
				must(client.KV.Put(ctx, fmt.Sprint("/registry/leases/default/", i%objectCount), value))
			}
		}
	})
	return func() { close(done); writer.Wait() }
}

func connect(url string) *kubernetes.Client {
	return must(kubernetes.New(clientv3.Config{Endpoints: []string{url}}))
}

func startServer(binary string, flags []string) (url string, stop func()) {
	clientListener, peerListener := must(net.Listen("tcp", "127.0.0.1:0")), must(net.Listen("tcp", "127.0.0.1:0"))
	url, peerURL := "http://"+clientListener.Addr().String(), "http://"+peerListener.Addr().String()
	clientListener.Close()
	peerListener.Close()
	dir := must(os.MkdirTemp(*dataRoot, "cacher-bench-"))
	server := exec.Command(binary, append(flags, "--data-dir", dir, "--log-level=error",
		"--listen-client-urls", url, "--advertise-client-urls", url,
		"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL, "--initial-cluster", "default="+peerURL)...)
	server.Stderr = os.Stderr
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(server.Start())
	// Wait for the listener, because gRPC logs every refused connection.
	for range 1000 {
		if connection, err := net.Dial("tcp", clientListener.Addr().String()); err == nil {
			connection.Close()
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	return url, func() {
		server.Process.Kill()
		server.Wait()
		check(os.RemoveAll(dir))
	}
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](result T, err error) T {
	check(err)
	return result
}
