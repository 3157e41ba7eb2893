package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// login creates a client that authenticates as this user.
func (c *check) login(user, password string) (*clientv3.Client, error) {
	config := c.config
	config.Username, config.Password = user, password
	return clientv3.New(config)
}

// authentication needs a store without users. It leaves auth enabled, with the user root.
func authentication(ctx context.Context, c *check) {
	_, err := c.client.AuthEnable(ctx)
	c.fails("enable without root", err, rpctypes.ErrRootUserNotExist)
	// A client with a password works while auth is disabled.
	preAuthClient, err := c.login("root", "rootpw")
	c.ok("login while authentication is off", err)
	_, err = preAuthClient.Put(ctx, c.prefix+"early", "1")
	c.ok("put while authentication is off", err)

	_, err = c.client.UserAdd(ctx, "root", "rootpw")
	c.ok("add root", err)
	_, err = c.client.UserGrantRole(ctx, "root", "root")
	c.ok("grant root", err)
	_, err = c.client.UserAdd(ctx, "alice", "alicepw")
	c.ok("add alice", err)
	_, err = c.client.RoleAdd(ctx, "reader")
	c.ok("add role", err)
	_, err = c.client.RoleGrantPermission(ctx, "reader", c.prefix+"r", c.prefix+"s", clientv3.PermissionType(clientv3.PermRead))
	c.ok("grant permission", err)
	_, err = c.client.UserGrantRole(ctx, "alice", "reader")
	c.ok("grant role", err)
	_, err = c.client.AuthEnable(ctx)
	c.ok("enable", err)

	// The client that was created earlier keeps working once auth is enabled.
	_, err = preAuthClient.Put(ctx, c.prefix+"early", "2")
	c.ok("put after auth was enabled", err)
	c.ok("close", preAuthClient.Close())
	_, err = c.client.Put(ctx, c.prefix+"r1", "1")
	c.fails("put without user", err, rpctypes.ErrUserEmpty)
	_, err = c.login("alice", "wrong")
	c.fails("login with a wrong password", err, rpctypes.ErrAuthFailed)

	root, err := c.login("root", "rootpw")
	c.ok("login as root", err)
	defer root.Close()
	alice, err := c.login("alice", "alicepw")
	c.ok("login as alice", err)
	defer alice.Close()
	_, err = root.Put(ctx, c.prefix+"r1", "1")
	c.ok("put as root", err)
	got, err := alice.Get(ctx, c.prefix+"r1")
	c.ok("get as alice", err)
	c.equal("keys", got.Count, 1)
	_, err = alice.Put(ctx, c.prefix+"r1", "2")
	c.fails("put as alice", err, rpctypes.ErrPermissionDenied)
	_, err = alice.Get(ctx, c.prefix, clientv3.WithPrefix())
	c.fails("get outside alice's range", err, rpctypes.ErrPermissionDenied)
	_, err = alice.UserList(ctx)
	c.fails("list users as alice", err, rpctypes.ErrPermissionDenied)

	// Watches are authorized too.
	denied := <-alice.Watch(ctx, c.prefix, clientv3.WithPrefix())
	c.equal("watch is canceled", denied.Canceled, true)
	c.equal("watch as alice", strings.Contains(fmt.Sprint(denied.Err()), "etcdserver: permission denied"), true)
	watchChan := alice.Watch(ctx, c.prefix+"r1", clientv3.WithCreatedNotify())
	c.equal("watch is created", (<-watchChan).Created, true)
	_, err = root.Put(ctx, c.prefix+"r1", "3")
	c.ok("put as root", err)
	c.equal("events", len((<-watchChan).Events), 1)

	// Auth changes make tokens stale or invalid, and clients log in again automatically.
	for round := range 3 {
		_, err = root.RoleAdd(ctx, fmt.Sprintf("role%d", round))
		c.ok("add role", err)
		_, err = alice.Get(ctx, c.prefix+"r1")
		c.ok("get after a change of roles", err)
		_, err = root.UserChangePassword(ctx, "alice", "alicepw")
		c.ok("change password", err)
		_, err = alice.Get(ctx, c.prefix+"r1")
		c.ok("get after the password change invalidated the token", err)
		_, err = root.UserChangePassword(ctx, "root", "rootpw")
		c.ok("change own password", err)
		_, err = root.Put(ctx, c.prefix+"r1", "4")
		c.ok("put after root's password change invalidated its token", err)
	}

	lease, err := alice.Grant(ctx, 60)
	c.ok("grant as alice", err)
	_, err = root.Put(ctx, c.prefix+"x", "1", clientv3.WithLease(lease.ID))
	c.ok("put with a lease", err)
	_, err = alice.KeepAliveOnce(ctx, lease.ID)
	c.fails("keep alive as alice", err, rpctypes.ErrPermissionDenied)
	_, err = alice.Revoke(ctx, lease.ID)
	c.fails("revoke as alice", err, rpctypes.ErrPermissionDenied)
	_, err = root.KeepAliveOnce(ctx, lease.ID)
	c.ok("keep alive as root", err)

	// Disabling and re-enabling auth drops all tokens, but clients keep working.
	_, err = root.AuthDisable(ctx)
	c.ok("disable", err)
	_, err = c.client.Put(ctx, c.prefix+"anonymous", "1")
	c.ok("put while authentication is off", err)
	_, err = alice.Put(ctx, c.prefix+"anonymous", "2")
	c.ok("put while authentication is off", err)
	_, err = c.client.AuthEnable(ctx)
	c.ok("enable again", err)
	_, err = alice.Get(ctx, c.prefix+"r1")
	c.ok("get after auth was enabled again", err)
	_, err = root.UserDelete(ctx, "alice")
	c.ok("delete alice", err)
	_, err = alice.Get(ctx, c.prefix+"r1")
	c.fails("get as a deleted user", err, rpctypes.ErrAuthFailed)
}

// relogin writes as root while the test that runs this program restarts members. A restart discards
// auth tokens.
func relogin(ctx context.Context, c *check) {
	root, err := c.login("root", "rootpw")
	c.ok("login as root", err)
	defer root.Close()
	_, err = root.Put(ctx, c.prefix+"a", "first")
	c.ok("put", err)
	fmt.Println("READY")
	deadline := time.After(c.duration)
	for running := true; running; {
		select {
		case <-deadline:
			running = false
		case <-time.After(20 * time.Millisecond):
			callCtx, cancel := context.WithTimeout(ctx, time.Second)
			_, err = root.Put(callCtx, c.prefix+"a", "again")
			cancel()
			// A restarting member may be unreachable, but must never treat the client as
			// unauthenticated.
			if errors.Is(err, rpctypes.ErrUserEmpty) || errors.Is(err, rpctypes.ErrInvalidAuthToken) {
				fail("put while members restart: %v", err)
			}
		}
	}
	_, err = root.Put(ctx, c.prefix+"a", "last")
	c.ok("put after the restarts", err)
}

// tokenExpiry needs a store without users, and a token TTL of a second or two. It checks that
// requests, a watch and a lease keep-alive survive several token expirations.
func tokenExpiry(ctx context.Context, c *check) {
	_, err := c.client.UserAdd(ctx, "root", "rootpw")
	c.ok("add root", err)
	_, err = c.client.UserGrantRole(ctx, "root", "root")
	c.ok("grant root", err)
	_, err = c.client.AuthEnable(ctx)
	c.ok("enable", err)
	root, err := c.login("root", "rootpw")
	c.ok("login as root", err)
	defer root.Close()

	watchChan := root.Watch(ctx, c.prefix+"a", clientv3.WithCreatedNotify())
	c.equal("watch is created", (<-watchChan).Created, true)
	lease, err := root.Grant(ctx, 6)
	c.ok("grant", err)
	renewals, err := root.KeepAlive(ctx, lease.ID)
	c.ok("keep alive", err)
	_, err = root.Put(ctx, c.prefix+"leased", "1", clientv3.WithLease(lease.ID))
	c.ok("put with a lease", err)
	go func() {
		for range renewals {
		}
	}()
	for range 3 {
		// Outlast the TTL of an unused token.
		time.Sleep(4 * time.Second)
		_, err = root.Put(ctx, c.prefix+"a", "1")
		c.ok("put after the token expired", err)
		response := <-watchChan
		c.ok("watch after its token expired", response.Err())
		c.equal("events", len(response.Events), 1)
	}
	time.Sleep(4 * time.Second)
	got, err := root.Get(ctx, c.prefix+"leased")
	c.ok("get after the token expired", err)
	c.equal("leased keys", got.Count, 1)
	time.Sleep(4 * time.Second)
	_, err = root.MemberList(ctx)
	c.ok("list members after the token expired", err)
	time.Sleep(4 * time.Second)
	_, err = root.UserList(ctx)
	c.ok("list users after the token expired", err)
	// A client with only a token cannot reauthenticate, so it sees the error.
	config := c.config
	config.Token = "abcdefghijklmnop.1"
	tokenClient, err := clientv3.New(config)
	c.ok("client with a token", err)
	defer tokenClient.Close()
	_, err = tokenClient.Get(ctx, c.prefix+"a")
	c.fails("get with an unknown token", err, rpctypes.ErrInvalidAuthToken)
}
