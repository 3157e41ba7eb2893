package main

import (
	"context"
	"fmt"
	"log"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

const corruptionsMetric, repairsMetric = "metastore_storage_corruptions_total", "metastore_storage_repairs_total"

// injectFaults injects one fault at a time, and waits for recovery. Each round has every kind of
// fault, in random order.
func (e *endurance) injectFaults() {
	var leader, follower, anyMember *member
	var outage time.Duration
	faults := []struct {
		name string
		// The last third of the run has no faults that would hide a memory or disk leak.
		hidesLeaks bool
		inject     func()
	}{
		{"SIGKILL the leader", true, func() { e.restartAfter(outage, syscall.SIGKILL, leader) }},
		{"SIGKILL a follower", true, func() { e.restartAfter(outage, syscall.SIGKILL, follower) }},
		{"SIGKILL all members", true, func() { e.restartAfter(0, syscall.SIGKILL, e.members...) }},
		{"graceful restart", true, func() { e.restartAfter(outage, syscall.SIGTERM, anyMember) }},
		{"member replacement", true, func() { e.replaceMember(anyMember) }},
		{"bit flip in the store", true, func() { e.corrupt(anyMember, "member/store/*/*.sst") }},
		{"bit flip in the Raft log", true, func() { e.corrupt(anyMember, "member/raft/*.seg") }},
		{"defragmentation", true, func() {
			e.eventually("defragmentation", longTimeout, func(ctx context.Context) { must(e.Defragment(ctx, anyMember.clientURL)) })
		}},
		{"SIGSTOP", false, func() {
			check(anyMember.process.Signal(syscall.SIGSTOP))
			e.sleep(outage)
			check(anyMember.process.Signal(syscall.SIGCONT))
		}},
		{"partition the leader", false, func() { e.partition(leader, outage) }},
		{"partition a follower", false, func() { e.partition(follower, outage) }},
		{"leadership transfer", false, func() {
			e.eventually("leadership transfer", shortTimeout, func(ctx context.Context) {
				must(e.memberClients[e.waitHealthy()].MoveLeader(ctx, must(e.Status(ctx, follower.clientURL)).Header.MemberId))
			})
		}},
	}
	faultWindows := createOutput("faults.txt")
	defer faultWindows.Close()
	for {
		for _, i := range e.random.Perm(len(faults)) {
			fault := faults[i]
			if *duration-time.Since(e.begin) < time.Minute {
				return
			}
			if fault.hidesLeaks && time.Since(e.begin) > *duration*2/3 {
				continue
			}
			e.sleep(e.randomSeconds(10, 25))
			leader, outage = e.waitHealthy(), e.randomSeconds(2, 10)
			follower = e.others(leader)[e.random.Intn(len(e.members)-1)]
			anyMember = []*member{leader, follower}[e.random.Intn(2)]
			e.checkNoNewCorruption()
			log.Printf("%s (leader %s, follower %s, default target %s, outage %v)", fault.name, leader.name, follower.name, anyMember.name, outage)
			start := time.Now()
			fault.inject()
			e.waitHealthy()
			// The recorded time window includes the time that clients take to reconnect.
			e.sleep(5 * time.Second)
			must(fmt.Fprintln(faultWindows, start.UnixNano(), time.Now().UnixNano(), fault.name))
		}
	}
}

func (e *endurance) randomSeconds(low, high int) time.Duration {
	return time.Duration(low+e.random.Intn(high-low+1)) * time.Second
}

// checkNoNewCorruption fails on corruption that was not injected. Automatic repair would otherwise
// hide the bug.
func (e *endurance) checkNoNewCorruption() {
	for _, m := range e.members {
		expect("corruptions detected by "+m.name, e.metric(m, corruptionsMetric), e.expectedCorruptions[m])
	}
}

func (e *endurance) restartAfter(outage time.Duration, signal syscall.Signal, members ...*member) {
	start := time.Now()
	e.parallel(len(members), len(members), func(i int) { e.stop(members[i], signal) })
	if time.Since(start) >= time.Minute {
		panic("a member did not shut down within a minute")
	}
	e.sleep(outage)
	for _, m := range members {
		e.start(m, "existing")
	}
}

// partition drops a member's peer traffic. Clients can still reach it.
func (e *endurance) partition(m *member, outage time.Duration) {
	iptables := func(format string, args ...any) {
		check(runCommand(e.ctx, "iptables", strings.Fields("--wait 60 "+fmt.Sprintf(format, args...))...))
	}
	port := func(m *member) string { return must(url.Parse(m.peerURL)).Port() }
	iptables("-A INPUT -p tcp --dport %s -j DROP", port(m))
	for _, peer := range e.others(m) {
		iptables("-A OUTPUT -p tcp --dport %s -m owner --gid-owner %d -j DROP", port(peer), e.groupID(m))
	}
	ctx, cancel := context.WithTimeout(e.ctx, outage)
	defer cancel()
	if _, err := e.memberClients[m].Get(ctx, "none"); err == nil {
		panic(m.name + " served a linearizable read while it was partitioned")
	}
	<-ctx.Done()
	iptables("--flush")
}

// replaceMember replaces a member, and expects the new member's corruption counter to be zero.
func (e *endurance) replaceMember(m *member) {
	e.replace(m)
	delete(e.expectedCorruptions, m)
}

func (e *endurance) scrub(m *member) error {
	ctx, cancel := context.WithTimeout(e.ctx, progressTimeout)
	defer cancel()
	return runCommand(ctx, "metastorectl", "--endpoints", m.clientURL, "scrub")
}

// corrupt flips a bit in the largest file that matches a pattern, starts a scrub, and waits for the
// repair.
func (e *endurance) corrupt(m *member, pattern string) {
	// A member starts at most three repairs per hour.
	if e.metric(m, repairsMetric) >= 3 {
		log.Printf("replacing %s first, because it has reached the repair limit", m.name)
		e.replaceMember(m)
		e.waitHealthy()
		e.sleep(10 * time.Second)
	}
	// A scrub also flushes the memtables, so the store has files.
	check(e.scrub(m))
	repairs := e.metric(m, repairsMetric)
	// The first bytes are in use even in a preallocated log segment.
	offset, bit := e.random.Int63n(512), e.random.Intn(8)
	var path string
	e.eventually("bit flip", shortTimeout, func(context.Context) {
		path = slices.MaxFunc(must(filepath.Glob(filepath.Join(e.dataDir(m), pattern))), func(a, b string) int { return int(diskUsage(a) - diskUsage(b)) })
		file, data := must(os.OpenFile(path, os.O_RDWR, 0)), []byte{0}
		defer file.Close()
		must(file.ReadAt(data, offset))
		must(file.WriteAt([]byte{data[0] ^ 1<<bit}, offset))
	})
	log.Printf("flipped bit %d of byte %d in %s", bit, offset, path)
	e.retryLog.Print("scrub after the bit flip: ", e.scrub(m))
	e.eventually("repair", shortTimeout, func(context.Context) {
		// A file that has become obsolete in the meantime needs no repair.
		if _, err := os.Stat(path); err == nil && e.metric(m, repairsMetric) == repairs {
			panic("no repair has started")
		}
	})
	e.waitHealthy()
	e.expectedCorruptions[m] = e.metric(m, corruptionsMetric)
	log.Printf("%s is healthy; repairs: %d", m.name, e.metric(m, repairsMetric)-repairs)
}
