package main

import (
	"errors"
	"fmt"
	"regexp"
	"sync/atomic"
	"syscall"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// keptStateMebibytes is the least memory that these loads run in.
	keptStateMebibytes = 512
	watchedKeys        = 1_000_000
	keysPerLease       = 100_000
	yearSeconds        = 365 * 24 * 3600
)

// keptLoad is something that clients can make a member keep. The member must either hold all of
// it, or reject the rest with "too many requests".
type keptLoad struct {
	name  string
	count int
	// start returns a function that adds one item.
	start func(c *cluster) func(i int) error
}

var noPassword = &clientv3.UserAddOptions{NoPassword: true}

var keptLoads = []keptLoad{
	{"leaked leases", 5_000_000, func(c *cluster) func(int) error {
		return func(int) error { return errorOf(c.Grant(c.ctx, yearSeconds)) }
	}},
	{"users of a role with 1,000 prefixes", 10_000, func(c *cluster) func(int) error {
		must(c.RoleAdd(c.ctx, "shared"))
		for i := range 1000 {
			check(c.grantPrefix("shared", i))
		}
		return func(i int) error {
			if err := errorOf(c.UserAddWithOptions(c.ctx, key("user", i), "", noPassword)); err != nil {
				return err
			}
			return errorOf(c.UserGrantRole(c.ctx, key("user", i), "shared"))
		}
	}},
	{"permissions in 1,000 roles", 100_000, func(c *cluster) func(int) error {
		for i := range 1000 {
			must(c.RoleAdd(c.ctx, key("role", i)))
		}
		return func(i int) error { return c.grantPrefix(key("role", i%1000), i) }
	}},
	{"tokens", 100_000, func(c *cluster) func(int) error {
		must(c.UserAdd(c.ctx, "root", "password"))
		must(c.UserGrantRole(c.ctx, "root", "root"))
		must(c.AuthEnable(c.ctx))
		return func(int) error { return errorOf(c.Authenticate(c.ctx, "root", "password")) }
	}},
	{"alarms", 100_000, func(c *cluster) func(int) error {
		maintenance := pb.NewMaintenanceClient(c.dial())
		return func(i int) error {
			request := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: uint64(i), Alarm: pb.AlarmType_NOSPACE}
			return rpctypes.Error(errorOf(maintenance.Alarm(c.ctx, request)))
		}
	}},
	{"revocations of a lease with 100,000 keys", 1, func(c *cluster) func(int) error {
		lease := must(c.Grant(c.ctx, yearSeconds)).ID
		c.load("leased/", keysPerLease, 100, clientv3.WithLease(lease))
		return func(int) error { return errorOf(c.Revoke(c.ctx, lease)) }
	}},
	{"watched deletions of a million keys of 1 KB", 1, func(c *cluster) func(int) error {
		revision := c.load("data/", watchedKeys, 1000)
		responses := c.Watch(c.ctx, "data/", withPrefix, clientv3.WithPrevKV(), clientv3.WithRev(revision+1), clientv3.WithCreatedNotify())
		<-responses
		return func(int) error {
			must(c.Delete(c.ctx, "data/", withPrefix))
			must(c.Put(c.ctx, "other", ""))
			c.compact()
			expect("events", len((<-responses).Events), watchedKeys)
			return nil
		}
	}},
}

func errorOf[T any](_ T, err error) error { return err }

func (c *cluster) grantPrefix(role string, i int) error {
	prefix := key("prefix/", i) + "/"
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	return errorOf(c.RoleGrantPermission(c.ctx, role, prefix, clientv3.GetPrefixRangeEnd(prefix), readWrite))
}

// checkKeptState adds rows to the table of compareCapacity. It fails if a member exits, returns
// another error, or does not start again.
func checkKeptState(s server, namePattern *regexp.Regexp) {
	defer func(limit int) { *memoryLimit = limit }(*memoryLimit)
	*memoryLimit = max(*memoryLimit, keptStateMebibytes)

	for _, load := range keptLoads {
		if !namePattern.MatchString(load.name) {
			continue
		}

		var accepted atomic.Int64
		var isRejected atomic.Bool
		var peak float64
		outcome := "no failure: it accepted the whole load, and started again"
		err := withCluster(s, load.name, []string{"--bcrypt-cost=4"}, func(c *cluster) {
			add := load.start(c)
			c.eachOf(func(i int) {
				if isRejected.Load() {
					return
				}
				if err := add(i); errors.Is(err, rpctypes.ErrTooManyRequests) {
					isRejected.Store(true)
				} else {
					check(err)
					accepted.Add(1)
				}
			})(0, load.count)
			peak = c.peakResidentBytes()

			for _, m := range c.members {
				c.stop(m, syscall.SIGKILL)
				c.start(m, "existing")
			}
			// Unlike a read of a key, this needs no token.
			retry(c, c.AuthStatus)
		})
		if err != nil {
			outcome = "FAILED: " + err.Error()
		} else if isRejected.Load() {
			outcome = "no failure: it rejected the rest, and started again"
		}
		fmt.Printf("| %s, in %d MiB | not run | %d | | %.0f | %s |\n", load.name, *memoryLimit, accepted.Load(), peak/mebibyte, outcome)
	}
}
