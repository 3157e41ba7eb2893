package main

import (
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const mebibyte = 1 << 20

// row identifies one metric of a workload. Lower is better, except for rates.
type row struct{ measure, unit string }

func (c *cluster) pids() (pids []int) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for _, m := range c.members {
		if m.process != nil {
			pids = append(pids, m.process.Pid)
		}
	}
	return pids
}

// cpuTime is the CPU time of all running members.
func (c *cluster) cpuTime() (total time.Duration) {
	for _, pid := range c.pids() {
		var now unix.Timespec
		// Compute the process's CPU clock ID as clock_getcpuclockid(3) does. The CPU times in /proc
		// are too coarse (10 ms).
		if unix.ClockGettime(int32(^pid<<3|2), &now) == nil {
			total += time.Duration(now.Nano())
		}
	}
	return total
}

// machineTicks returns the machine's steal time and total CPU time, in clock ticks. Steal time is
// when the hypervisor ran something else although a virtual CPU was runnable.
func machineTicks() (stolen, total float64) {
	// The first line is "cpu user nice system idle iowait irq softirq steal ...".
	fields := strings.Fields(string(must(os.ReadFile("/proc/stat"))))
	for _, field := range fields[1:9] {
		total += must(strconv.ParseFloat(field, 64))
	}
	return must(strconv.ParseFloat(fields[8], 64)), total
}

// memoryBytes is the anonymous resident memory of the member that uses the most. It excludes etcd's
// mapped database file.
func (c *cluster) memoryBytes() float64 { return c.largest("RssAnon") }

// peakResidentBytes is the most resident memory that any member has had, including mapped files.
func (c *cluster) peakResidentBytes() float64 { return max(c.peakBeforeRestart, c.largest("VmHWM")) }

// largest is the highest value of a memory field of /proc/PID/status among the members, in bytes.
func (c *cluster) largest(field string) (largest float64) {
	for _, pid := range c.pids() {
		largest = max(largest, statusBytes(pid, field))
	}
	return largest
}

func statusBytes(pid int, field string) float64 {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), field+":")
	var kibibytes float64
	fmt.Sscan(rest, &kibibytes)
	return kibibytes * 1024
}

// storeBytes is NaN for the memory engine, which has no store files.
func (c *cluster) storeBytes() float64 {
	if strings.Contains(strings.ReplaceAll(c.server.flags, "=", " "), "-engine memory") {
		return math.NaN()
	}
	return c.fileBytes(c.server.storeDir)
}

func (c *cluster) diskBytes() float64 { return c.fileBytes("") }

// fileBytes is the largest disk usage of a subdirectory among the members. Hard links count once.
func (c *cluster) fileBytes(subdirectory string) (largest float64) {
	for _, m := range c.members {
		largest = max(largest, diskUsage(filepath.Join(c.dataDir(m), subdirectory)))
	}
	if largest == 0 {
		panic("no member has files in " + subdirectory)
	}
	return largest
}

func diskUsage(dir string) float64 {
	total, seen := 0.0, map[uint64]bool{}
	filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		var file unix.Stat_t
		if unix.Stat(path, &file) == nil && !seen[file.Ino] {
			seen[file.Ino] = true
			total += float64(file.Blocks * 512)
		}
		return nil
	})
	return total
}

// settle waits up to 30 s for the members' background work to finish, and returns their CPU time at
// that point.
func (c *cluster) settle() time.Duration {
	for range 150 {
		before := c.cpuTime()
		time.Sleep(200 * time.Millisecond)
		if c.cpuTime()-before < time.Duration(len(c.members))*4*time.Millisecond {
			return before
		}
	}
	return c.cpuTime()
}

// measureCPU reports the members' mean CPU time per operation, including the background work that
// follows.
func (c *cluster) measureCPU(measure string, count, clients int, operation func(i int)) {
	c.report(row{measure, "CPU ms"}, milliseconds(c.parallelInSlices(count, clients, operation).cpu)/float64(count))
}

// measureBurst works like measureCPU with one client, but in a single slice. Pauses would give the
// members time to reclaim space.
func (c *cluster) measureBurst(measure string, count int, operation func(i int)) {
	total := c.inSlices(1, func(int) { c.parallel(count, 1, operation) })
	c.report(row{measure, "CPU ms"}, milliseconds(total.cpu)/float64(count))
}

// measureRequests works like measureCPU, but also reports the throughput and the latency.
func (c *cluster) measureRequests(measure string, count, clients int, request func(i int)) {
	latencies := make([]float64, count)
	total := c.parallelInSlices(count, clients, func(i int) {
		start := time.Now()
		request(i)
		latencies[i] = milliseconds(time.Since(start))
	})
	c.reportRequests(measure, total, latencies)
}

// reportRequests takes the latency of each request, in milliseconds.
func (c *cluster) reportRequests(measure string, total usage, latencies []float64) {
	count := float64(len(latencies))
	c.report(row{measure, "CPU ms"}, milliseconds(total.cpu)/count)
	// With enough cores, this thread limits the rate. etcd's goroutines move between threads, so
	// its threads say nothing about its limit.
	busiestThread := math.NaN()
	if !c.server.isBaseline {
		busiestThread = milliseconds(total.busiestThread) / count
	}
	c.report(row{measure, "CPU ms of the busiest thread"}, busiestThread)
	c.report(row{measure, "1/s"}, count/total.elapsed.Seconds())
	c.report(row{measure, "p50 ms"}, quantile(latencies, 0.5))
	c.report(row{measure, "p99 ms"}, quantile(latencies, 0.99))
}

// measureWallTime reports how long an action takes.
func (c *cluster) measureWallTime(measure string, action func()) {
	start := time.Now()
	action()
	c.report(row{measure, "ms"}, milliseconds(time.Since(start)))
}

// measurePeak reports the highest sample during an action.
func (c *cluster) measurePeak(measure string, sampleBytes func() float64, action func()) {
	highest := 0.0
	c.withBackground(20*time.Millisecond, func() { highest = max(highest, sampleBytes()) }, action)
	c.report(row{measure, "MiB"}, highest/mebibyte)
}

// withBackground calls background at an interval during an action, and at least once.
func (c *cluster) withBackground(interval time.Duration, background, action func()) {
	var done atomic.Bool
	var group sync.WaitGroup
	defer group.Wait()
	defer done.Store(true)
	group.Go(func() {
		for c.try(background); !done.Load(); c.try(background) {
			time.Sleep(interval)
		}
	})
	action()
}

// parallel calls operation for 0 to count-1. Operation i runs on client i % clients.
func (c *cluster) parallel(count, clients int, operation func(i int)) {
	var group sync.WaitGroup
	for client := range clients {
		group.Go(func() {
			for i := client; i < count && c.ctx.Err() == nil; i += clients {
				c.try(func() { operation(i) })
			}
		})
	}
	group.Wait()
	check(c.ctx.Err())
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }

// quantile returns the q-quantile, or NaN if there are no values. It sorts the slice in place.
func quantile(values []float64, q float64) float64 {
	if len(values) == 0 {
		return math.NaN()
	}
	slices.Sort(values)
	return values[min(int(q*float64(len(values))), len(values)-1)]
}

func formatNumber(value float64) string {
	switch {
	case math.IsNaN(value) || math.IsInf(value, 0):
		return "n/a"
	case value >= 10:
		return fmt.Sprintf("%.0f", value)
	}
	return fmt.Sprintf("%.2g", value)
}
