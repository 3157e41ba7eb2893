package apiserver

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/cacher/delegator"
	"k8s.io/apiserver/pkg/storage/etcd3/testserver"
	"k8s.io/apiserver/pkg/storage/storagebackend"
	"k8s.io/apiserver/pkg/storage/storagebackend/factory"
	"k8s.io/client-go/kubernetes/scheme"
)

// BenchmarkWatchCache reports the median latency of the requests for which kube-apiserver's watch cache waits for watch
// progress. CONFORMANCE_SERVER is the binary of etcd or MetaStore.
func BenchmarkWatchCache(b *testing.B) {
	const key = "/pods/default/pod"
	ctx, cancel := context.WithTimeout(b.Context(), 10*time.Minute)
	defer cancel()
	client := testserver.RunEtcd(b, func(config *embed.Config) { config.UnsafeNoFsync = false })
	config := storagebackend.NewDefaultConfig("/registry", scheme.Codecs.LegacyCodec(corev1.SchemeGroupVersion)).ForResource(corev1.Resource("pods"))
	config.Transport.ServerList = client.Endpoints()
	newPod, newList := func() runtime.Object { return &corev1.Pod{} }, func() runtime.Object { return &corev1.PodList{} }
	names := func(key string) (string, string, error) { return path.Base(key), "default", nil }
	store, destroy, err := factory.Create(*config, newPod, newList, names, "/pods/")
	require.NoError(b, err)
	defer destroy()
	cache, err := cacher.NewCacherFromConfig(cacher.Config{
		Storage: store, Versioner: store.Versioner(), Codec: config.Codec, GroupResource: config.GroupResource, ResourcePrefix: "/pods/",
		EventsHistoryWindow: config.EventsHistoryWindow, WatchCacheMaxEvents: config.WatchCacheMaxEvents,
		NewFunc: newPod, NewListFunc: newList, GetAttrsFunc: storage.DefaultNamespaceScopedAttr,
		KeyFunc: func(runtime.Object) (string, error) { return key, nil },
	})
	require.NoError(b, err)
	defer cache.Stop()
	pods := cacher.NewCacheDelegator(cache, store)
	defer pods.Stop()
	require.Eventually(b, func() bool { return cache.Ready() && delegator.ConsistentReadSupported() }, time.Minute, 10*time.Millisecond)
	require.NoError(b, pods.Create(ctx, key, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: "pod", Namespace: "default"}}, newPod(), 0))

	// After a write to another resource, only a progress notification brings the cache up to date.
	var start time.Time
	startAfterOtherWrite := func() {
		time.Sleep(rand.N(100 * time.Millisecond))
		if _, err := client.KV.Put(ctx, "/registry/leases/node", ""); err != nil {
			panic(err)
		}
		start = time.Now()
	}
	measure := func(name string, request func() error) {
		b.Run(name, func(b *testing.B) {
			var latencies []time.Duration
			for b.Loop() {
				require.NoError(b, request())
				latencies = append(latencies, time.Since(start))
			}
			slices.Sort(latencies)
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(latencies[len(latencies)/2].Seconds()*1000, "median-ms")
		})
	}
	measure("get", func() error {
		startAfterOtherWrite()
		return pods.Get(ctx, key, storage.GetOptions{}, newPod())
	})
	measure("list", func() error {
		startAfterOtherWrite()
		return pods.GetList(ctx, "/pods/", storage.ListOptions{Recursive: true, Predicate: storage.Everything}, newList())
	})
	update := func(through storage.Interface, beforeWrite func() error) error {
		return through.GuaranteedUpdate(ctx, key, newPod(), false, nil, func(pod runtime.Object, _ storage.ResponseMeta) (runtime.Object, *uint64, error) {
			pod.(*corev1.Pod).Status.Message = fmt.Sprint(rand.Int())
			return pod, nil, beforeWrite()
		}, nil)
	}
	measure("conflicting-update", func() error {
		attempts := 0
		return update(pods, func() error {
			if attempts++; attempts > 1 {
				return nil
			}
			defer startAfterOtherWrite()
			return update(store, func() error { return nil })
		})
	})
}
