package main

import (
	"context"
	"net"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
)

// startService serves gRPC health checks on a new address.
func startService(c *check) (address string, stop func()) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	c.ok("listen", err)
	server := grpc.NewServer()
	healthpb.RegisterHealthServer(server, health.NewServer())
	go func() { _ = server.Serve(listener) }()
	return listener.Addr().String(), server.Stop
}

// naming discovers services through etcd's gRPC resolver as they register and deregister.
func naming(ctx context.Context, c *check) {
	first, stopFirst := startService(c)
	defer stopFirst()
	second, stopSecond := startService(c)
	defer stopSecond()
	name := c.prefix + "service"
	manager, err := endpoints.NewManager(c.client, name)
	c.ok("manager", err)
	c.ok("add", manager.AddEndpoint(ctx, name+"/first", endpoints.Endpoint{Addr: first, Metadata: "one"}))

	builder, err := resolver.NewBuilder(c.client)
	c.ok("builder", err)
	connection, err := grpc.NewClient("etcd:///"+name,
		grpc.WithResolvers(builder),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin":{}}]}`))
	c.ok("connection", err)
	defer connection.Close()
	client := healthpb.NewHealthClient(connection)
	responder := func() string {
		var from peer.Peer
		_, err := client.Check(ctx, &healthpb.HealthCheckRequest{}, grpc.Peer(&from), grpc.WaitForReady(true))
		c.ok("call", err)
		return from.Addr.String()
	}
	c.equal("the only service", responder(), first)

	// The second service is registered with a lease.
	lease, err := c.client.Grant(ctx, 60)
	c.ok("grant", err)
	c.ok("add", manager.AddEndpoint(ctx, name+"/second", endpoints.Endpoint{Addr: second}, clientv3.WithLease(lease.ID)))
	waitUntil(ctx, c, "the second service responds too", func() bool { return responder() == second })
	endpointList, err := manager.List(ctx)
	c.ok("list", err)
	c.equal("listed", len(endpointList), 2)
	c.equal("address", endpointList[name+"/first"].Addr, first)
	c.equal("metadata", endpointList[name+"/first"].Metadata, "one")

	c.ok("delete", manager.DeleteEndpoint(ctx, name+"/first"))
	waitUntil(ctx, c, "only the second service is left", func() bool {
		return responder() == second && responder() == second && responder() == second
	})
	// In one transaction, add the first service back and remove the second.
	c.ok("update", manager.Update(ctx, []*endpoints.UpdateWithOpts{
		endpoints.NewAddUpdateOpts(name+"/first", endpoints.Endpoint{Addr: first}),
		endpoints.NewDeleteUpdateOpts(name + "/second"),
	}))
	waitUntil(ctx, c, "only the first service is left", func() bool {
		return responder() == first && responder() == first && responder() == first
	})
	_, err = c.client.Revoke(ctx, lease.ID)
	c.ok("revoke", err)
	c.ok("delete", manager.DeleteEndpoint(ctx, name+"/first"))
}

func waitUntil(ctx context.Context, c *check, what string, condition func() bool) {
	c.assertions++
	for !condition() {
		select {
		case <-ctx.Done():
			fail("timed out waiting until %s", what)
		case <-time.After(10 * time.Millisecond):
		}
	}
}
