package main

import (
	"context"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/gzip"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

const unsupportedEncoding = "unsupported"

type unsupportedCompressor struct{ encoding.Compressor }

func (unsupportedCompressor) Name() string { return unsupportedEncoding }

func init() {
	encoding.RegisterCompressor(unsupportedCompressor{encoding.GetCompressor(gzip.Name)})
}

// wire checks the transport below the services: message encodings, unknown methods and the health
// service.
func wire(ctx context.Context, c *check) {
	connection := c.client.ActiveConnection()
	compression(ctx, c, pb.NewKVClient(connection), pb.NewWatchClient(connection))

	emptyRequest := &pb.RangeRequest{}
	for path, text := range map[string]string{
		"/etcdserverpb.KV/Nope":          "unknown method Nope for service etcdserverpb.KV",
		"/etcdserverpb.Watch/Nope":       "unknown method Nope for service etcdserverpb.Watch",
		"/etcdserverpb.Maintenance/Nope": "unknown method Nope for service etcdserverpb.Maintenance",
		"/v3lockpb.Lock/Nope":            "unknown method Nope for service v3lockpb.Lock",
		"/nope.KV/Range":                 "unknown service nope.KV",
	} {
		err := connection.Invoke(ctx, path, emptyRequest, &pb.RangeResponse{})
		c.equal(path, err, "rpc error: code = Unimplemented desc = "+text)
	}

	health := healthpb.NewHealthClient(connection)
	healthResponse, err := health.Check(ctx, &healthpb.HealthCheckRequest{})
	c.ok("health", err)
	c.equal("health", healthResponse.Status, healthpb.HealthCheckResponse_SERVING)
	_, err = health.Check(ctx, &healthpb.HealthCheckRequest{Service: "etcdserverpb.KV"})
	c.equal("health of a service", err, "rpc error: code = NotFound desc = unknown service")
	healthList, err := health.List(ctx, &healthpb.HealthListRequest{})
	c.ok("health list", err)
	c.equal("listed services", len(healthList.Statuses), 1)
	c.equal("listed health", healthList.Statuses[""].GetStatus(), healthpb.HealthCheckResponse_SERVING)
	for service, status := range map[string]healthpb.HealthCheckResponse_ServingStatus{
		"":                healthpb.HealthCheckResponse_SERVING,
		"etcdserverpb.KV": healthpb.HealthCheckResponse_SERVICE_UNKNOWN,
	} {
		watchCtx, cancel := context.WithCancel(ctx)
		stream, err := health.Watch(watchCtx, &healthpb.HealthCheckRequest{Service: service})
		c.ok("health watch", err)
		resp, err := stream.Recv()
		c.ok("watched health", err)
		c.equal("watched health of "+service, resp.Status, status)
		ended := make(chan struct{})
		go func() {
			_, _ = stream.Recv()
			close(ended)
		}()
		select {
		case <-ended:
			fail("the health watch for %q ended", service)
		case <-time.After(100 * time.Millisecond):
		}
		cancel()
	}
}

func compression(ctx context.Context, c *check, kv pb.KVClient, watch pb.WatchClient) {
	useGzip := grpc.UseCompressor(gzip.Name)
	key, value := []byte(c.prefix+"a"), []byte(strings.Repeat("x", 100_000))
	stream, err := watch.Watch(ctx, useGzip)
	c.ok("compressed watch", err)
	create := &pb.WatchCreateRequest{Key: key}
	c.ok("create", stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
	resp, err := stream.Recv()
	c.ok("created", err)
	c.equal("created", resp.Created, true)

	_, err = kv.Put(ctx, &pb.PutRequest{Key: key, Value: value}, useGzip)
	c.ok("compressed put", err)
	got, err := kv.Range(ctx, &pb.RangeRequest{Key: key}, useGzip)
	c.ok("compressed get", err)
	c.equal("value of a compressed get", string(got.Kvs[0].Value), string(value))
	chunks, err := kv.RangeStream(ctx, &pb.RangeRequest{Key: key}, useGzip)
	c.ok("compressed stream", err)
	chunk, err := chunks.Recv()
	c.ok("compressed chunk", err)
	c.equal("value of a compressed chunk", string(chunk.RangeResponse.Kvs[0].Value), string(value))
	resp, err = stream.Recv()
	c.ok("compressed event", err)
	c.equal("value of a compressed event", string(resp.Events[0].Kv.Value), string(value))

	_, err = kv.Put(ctx, &pb.PutRequest{}, useGzip)
	c.equal("error of a compressed call", err, "rpc error: code = InvalidArgument desc = etcdserver: key is not provided")
	// The receive limit is 2 MiB: the 1.5 MiB request limit plus gRPC overhead.
	bomb := []byte(strings.Repeat("x", 3<<20))
	_, err = kv.Put(ctx, &pb.PutRequest{Key: key, Value: bomb}, useGzip)
	c.equal("decompression bomb", err, "rpc error: code = ResourceExhausted desc = grpc: received message after decompression larger than max 2097152")
	_, err = kv.Put(ctx, &pb.PutRequest{Key: key}, grpc.UseCompressor(unsupportedEncoding))
	c.equal("unsupported encoding", err, `rpc error: code = Unimplemented desc = grpc: Decompressor is not installed for grpc-encoding "unsupported"`)
}
