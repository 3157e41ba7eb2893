package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math"
	"regexp"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// The first load of a search has this many bytes of keys for each MiB of the memory limit.
	firstKeyBytesPerMebibyte = mebibyte / 4
	// A search ends when the load that kills is at most this factor above one that does not.
	longKeysPrecision = 1.2
	// MetaStore's search begins and ends at this multiple of the load that has killed etcd.
	longKeysFactorMax = 2
	longKeysWriters   = 8
	longKeysPrefix    = "long/"
)

// keyShape makes the keys of a load.
type keyShape struct {
	name string
	make func(i int) string
}

var keyShapes = []keyShape{
	// MetaStore escapes zero bytes, and an index cannot shorten keys that differ only at their end.
	{"zero bytes", func(i int) string {
		return key(longKeysPrefix+strings.Repeat("\x00", *longKeyBytes-len(key(longKeysPrefix, 0))), i)
	}},
	// An index cannot shorten the first key of a pair, and its neighbours there share no prefix.
	{"pairs of zero bytes", func(i int) string {
		start := key(longKeysPrefix, i/2)
		return start + strings.Repeat("\x00", *longKeyBytes-len(start)-1) + fmt.Sprint(i%2)
	}},
	{"random bytes", func(int) string { return longKeysPrefix + randomValue(*longKeyBytes-len(longKeysPrefix)) }},
}

// keyUse is what a load does with its keys.
type keyUse struct {
	name string
	run  func(c *cluster, putAll func(...clientv3.OpOption))
}

var keyUses = []keyUse{
	{"puts", func(_ *cluster, putAll func(...clientv3.OpOption)) { putAll() }},
	{"one range deletion", func(c *cluster, putAll func(...clientv3.OpOption)) {
		putAll()
		untilApplied(func() (any, error) { return c.Delete(c.ctx, longKeysPrefix, clientv3.WithPrefix()) })
	}},
	{"one lease revoked", func(c *cluster, putAll func(...clientv3.OpOption)) {
		lease := must(c.Grant(c.ctx, 3600)).ID
		putAll(clientv3.WithLease(lease))
		untilApplied(func() (any, error) { return c.Revoke(c.ctx, lease) })
	}},
}

// compareLongKeys prints a Markdown table of the numbers of long keys that kill each server.
func compareLongKeys(servers []server, namePattern *regexp.Regexp) {
	fmt.Println("| Load | Server | Survives, keys | Anonymous memory then, MiB | Fails, keys |\n|---|---|--:|--:|--:|")
	for _, use := range keyUses {
		for _, shape := range keyShapes {
			name := shape.name + ", " + use.name
			if !namePattern.MatchString(name) {
				continue
			}

			// Without etcd's figure, the search ends once the keys alone are twice the memory limit.
			countMax, etcdSurvives := longKeysFactorMax**memoryLimit*mebibyte / *longKeyBytes, 0
			first := *memoryLimit * firstKeyBytesPerMebibyte / *longKeyBytes
			for _, s := range servers {
				survives, fails, peak := findFatalCount(first, countMax, func(count int) (float64, error) {
					return runLongKeys(s, name, shape, use, count)
				})

				result := "not found"
				if fails > 0 {
					result = fmt.Sprint(fails)
				}
				if s.isBaseline && fails > 0 {
					countMax, etcdSurvives = longKeysFactorMax*fails, survives
					first = countMax
				} else if !s.isBaseline && fails > 0 && fails <= etcdSurvives {
					result, failed = "**"+result+"**", true
				}
				fmt.Printf("| %s | %s | %d | %.0f | %s |\n", name, s.name, survives, peak/mebibyte, result)
			}
		}
	}
}

// findFatalCount doubles the load until it fails, and then bisects. It returns the largest count
// that has passed with its peak memory, and the smallest count that has failed, or 0.
func findFatalCount(count, countMax int, run func(count int) (float64, error)) (survives, fails int, peak float64) {
	for count > survives && (fails == 0 || float64(fails) > longKeysPrecision*float64(survives)) {
		if bytes, err := run(count); err == nil {
			survives, peak = count, bytes
		} else {
			fails = count
		}

		switch {
		case fails == 0:
			count = min(countMax, 2*survives)
		case survives == 0:
			count = fails / 2
		default:
			count = int(math.Sqrt(float64(survives * fails)))
		}
	}
	return survives, fails, peak
}

// runLongKeys runs one load on a new cluster, and restarts the cluster. It returns the peak of the
// members' anonymous memory.
func runLongKeys(s server, name string, shape keyShape, use keyUse, count int) (peak float64, err error) {
	// Every search is meant to end in a failure.
	s.isBaseline = true
	err = withCluster(s, fmt.Sprintf("%s, %d keys", name, count), nil, func(c *cluster) {
		defer time.AfterFunc(stepTimeout, func() { c.fail(context.DeadlineExceeded) }).Stop()

		putAll := func(options ...clientv3.OpOption) {
			c.parallel(count, longKeysWriters, func(i int) {
				key := shape.make(i)
				untilApplied(func() (any, error) { return c.Put(c.ctx, key, "", options...) })
			})
		}
		c.withBackground(10*time.Millisecond, func() { peak = max(peak, c.memoryBytes()) }, func() {
			use.run(c, putAll)
			c.settle()
			c.restart()
			c.settle()
		})
	})

	if err == nil {
		log.Printf("%s survives %s, %d keys, with %.0f MiB", s.name, name, count, peak/mebibyte)
	}
	return peak, err
}

// untilApplied repeats an idempotent request while it is rejected or times out, because the search
// is only for the load that kills a member. A repeated revocation no longer finds its lease.
func untilApplied(request func() (any, error)) {
	for {
		switch _, err := request(); {
		case err == nil || errors.Is(err, rpctypes.ErrLeaseNotFound):
			return
		case errors.Is(err, rpctypes.ErrTooManyRequests) || errors.Is(err, rpctypes.ErrTimeout):
			time.Sleep(50 * time.Millisecond)
		default:
			panic(err)
		}
	}
}
