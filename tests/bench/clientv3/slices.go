package main

import (
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"time"
)

const (
	// slicesMax is the number of slices of a long measure.
	slicesMax = 8
	// sliceOperationsMin is the fewest operations of each client in a slice. With fewer, the start
	// and the end of the slice, when some clients are idle, would distort the rate.
	sliceOperationsMin = 20
)

// takeTurns runs one function for each server, but only one at a time. Each calls endTurn to let
// the next one continue. The machine's speed drifts within seconds, and short turns make that
// affect all servers equally.
func takeTurns(servers []server, run func(s server, endTurn func())) {
	var running []func() (struct{}, bool)
	for _, s := range servers {
		resume, stop := iter.Pull(func(yield func(struct{}) bool) {
			run(s, func() { yield(struct{}{}) })
		})
		defer stop()
		running = append(running, resume)
	}

	for turn := 0; len(running) > 0; turn++ {
		turn %= len(running)
		if _, isRunning := running[turn](); !isRunning {
			running = slices.Delete(running, turn, turn+1)
			turn--
		}
	}
}

// usage is what the slices of a measure have taken together.
type usage struct {
	// cpu is the CPU time of all members, and busiestThread that of the thread that used the most.
	cpu, busiestThread time.Duration
	// elapsed excludes the pauses between the slices.
	elapsed time.Duration
}

// inSlices calls slice for 0 to count-1. After each call, it waits for the members' background
// work, and then ends the cluster's turn. What the members use while they wait for their next turn
// is not counted.
func (c *cluster) inSlices(count int, slice func(n int)) (total usage) {
	threads := map[string]time.Duration{}
	c.settle()
	for n := range count {
		threadsBefore, cpuBefore, start := c.threadTimes(), c.cpuTime(), time.Now()
		slice(n)
		total.elapsed += time.Since(start)
		for thread, cpu := range c.threadTimes() {
			threads[thread] += cpu - threadsBefore[thread]
			total.busiestThread = max(total.busiestThread, threads[thread])
		}
		total.cpu += c.settle() - cpuBefore
		c.endTurn()
	}
	return total
}

// parallelInSlices works like parallel, in slices that are the same for each server.
func (c *cluster) parallelInSlices(count, clients int, operation func(i int)) usage {
	// A multiple of clients, so that operation i still runs on client i % clients.
	size := clients * max(sliceOperationsMin, divideRoundingUp(count, clients*slicesMax))
	return c.inSlices(divideRoundingUp(count, size), func(n int) {
		c.parallel(min(size, count-n*size), clients, func(i int) { operation(n*size + i) })
	})
}

func divideRoundingUp(dividend, divisor int) int { return (dividend + divisor - 1) / divisor }

// threadTimes is the CPU time of each thread of the running members.
func (c *cluster) threadTimes() map[string]time.Duration {
	times := map[string]time.Duration{}
	for _, pid := range c.pids() {
		for _, path := range must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))) {
			// The thread may have exited. The first field is in nanoseconds.
			statistics, _ := os.ReadFile(path)
			var cpu time.Duration
			if _, err := fmt.Sscan(string(statistics), &cpu); err == nil {
				times[path] = cpu
			}
		}
	}
	return times
}
