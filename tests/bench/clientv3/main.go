// clientv3-bench compares MetaStore with etcd through etcd's Go client. tests/bench/clientv3.sh
// builds and runs it. It also drives the endurance test, for tests/e2e/endurance/run.sh, and its
// command `load` writes to a running member, for tests/bench/archiver.sh.
package main

import (
	"flag"
	"fmt"
	"log"
	"maps"
	"os"
	"regexp"
	"slices"
	"time"
)

var (
	etcdBinary      = flag.String("etcd", "", "path of the etcd binary; if empty, etcd is skipped")
	metastoreBinary = flag.String("metastore", "", "path of the MetaStore binary; if empty, MetaStore is skipped")
	metastoreFlags  = flag.String("metastore-flags", "", "extra flags for MetaStore, separated by spaces")
	dataRoot        = flag.String("data", os.TempDir(), "parent of the data directories, on the disk to measure")
	memberCount     = flag.Int("members", 1, "number of members per cluster")
	memoryLimit     = flag.Int("memory-limit", 0, "cgroup memory limit of each member in MiB (requires root); etcd also gets 90 % of it as GOMEMLIMIT; 0 is unlimited")

	cpuLimit  = flag.Float64("cpu-limit", 0, "cgroup CPU limit of each member in cores (requires root); 0 is unlimited")
	diskLimit = flag.Int("disk-limit", 0, "cgroup limit of each member's reads, and of its writes, in MB/s (requires root); 0 is unlimited")

	largeStoreTools = flag.String("large-store", "", "maintain a large store, with the MetaStore tools in this directory; use tests/bench/large-store.sh")
	storeGigabytes  = flag.Float64("gigabytes", 16, "with -large-store: size of the Pods to load, in GB")
	smallKeys       = flag.Int("small-keys", 0, "with -large-store: load this many small keys instead of Pods")

	overload         = flag.Bool("overload", false, "run floods instead of the workloads; use tests/bench/overload.sh")
	floodConnections = flag.Int("flood-connections", 1, "with -overload: connections of the flooding client")

	degraded      = flag.Bool("degraded", false, "inject faults into one member instead of running the workloads; use tests/bench/degraded.sh")
	faultDuration = flag.Duration("fault-duration", time.Minute, "with -degraded: length of each fault")

	capacityClients = flag.String("capacity", "", "find the largest steady loads, with the client libraries in this directory; use tests/bench/capacity.sh")

	longKeyBytes = flag.Int("long-keys", 0, "find the fewest keys of this many bytes (at least 1024) that kill a member; requires -memory-limit")

	only   = flag.String("only", "", "regular expression for the workloads to run")
	rounds = flag.Int("rounds", 3, "runs of each workload; the table shows the median")
	scale  = flag.Float64("scale", 1, "factor for the size of each workload")

	nodes       = flag.Int("nodes", 0, "run the load of a Kubernetes cluster with this many nodes instead of the workloads")
	podsPerNode = flag.Float64("pods-per-node", 9, "with -nodes: Pods per node")
	duration    = flag.Duration("duration", 30*time.Minute, "with -nodes: length of the run, divided into six compaction intervals")
	samplesDir  = flag.String("samples", "", "with -nodes or -degraded: directory for CSV files of samples")

	enduranceSeed = flag.Int64("endurance-seed", -1, "run the endurance test for -duration with this seed; use tests/e2e/endurance/run.sh")
)

// server is an implementation under test: etcd or MetaStore.
type server struct {
	name, binary, flags string
	// storeDir is the part of the data directory that is not the Raft log.
	storeDir string
	// isBaseline means that its failures appear in the table, but do not fail the benchmark.
	isBaseline bool
	// keepFiles keeps the data directories and logs after a run.
	keepFiles bool
	// separateGIDs gives each member its own group ID, which firewall rules can match. It requires
	// root.
	separateGIDs bool
}

func main() {
	log.SetFlags(log.Ltime)
	if len(os.Args) > 1 && os.Args[1] == "load" {
		runLoad(os.Args[2:])
		return
	}

	if len(os.Args) > 1 && os.Args[1] == "flood" {
		runFlood(os.Args[2:])
		return
	}

	flag.Parse()
	if *overload {
		workloads = overloadWorkloads()
	}
	if *degraded {
		workloads = degradedWorkloads()
	}
	if *samplesDir != "" {
		check(os.MkdirAll(*samplesDir, 0o755))
	}
	servers := slices.DeleteFunc([]server{
		{name: "etcd", binary: *etcdBinary, storeDir: "member/snap", isBaseline: true, separateGIDs: *degraded},
		{name: "MetaStore", binary: *metastoreBinary, flags: *metastoreFlags, storeDir: "member/store", separateGIDs: *degraded},
	}, func(s server) bool { return s.binary == "" })
	namePattern, err := regexp.Compile(*only)
	switch {
	case err != nil:
		log.Fatalf("-only: %v", err)
	case len(servers) == 0 || flag.NArg() > 0 || *rounds < 1 || *memberCount < 1 || *scale <= 0:
		flag.Usage()
		os.Exit(2)
	case *enduranceSeed >= 0:
		runEndurance()
	case *largeStoreTools != "":
		runLargeStore(servers)
	case *capacityClients != "":
		compareCapacity(servers, namePattern)
	case *longKeyBytes != 0 && (*longKeyBytes < 1024 || *memoryLimit <= 0):
		log.Fatal("-long-keys must be at least 1024, and requires -memory-limit")
	case *longKeyBytes != 0:
		compareLongKeys(servers, namePattern)
	case *nodes > 0:
		compareLargeCluster(servers)
	case *samplesDir != "" && !*degraded:
		log.Fatal("-samples requires -nodes or -degraded")
	default:
		compareWorkloads(servers, namePattern)
	}
	if failed {
		os.Exit(1)
	}
}

// compareWorkloads prints a Markdown table. etcd and MetaStore take turns, slice by slice. The
// workloads for overload and faults have no slices, so they run on one cluster at a time.
func compareWorkloads(servers []server, namePattern *regexp.Regexp) {
	selectedWorkloads := slices.DeleteFunc(workloads, func(w workload) bool { return !namePattern.MatchString(w.name) })
	if len(selectedWorkloads) == 0 {
		log.Fatal("-only matches no workload")
	}
	fmt.Println("| Workload | Measure | Unit | etcd | MetaStore | Ratio |\n|---|---|---|--:|--:|--:|")
	for _, w := range selectedWorkloads {
		var rows []row
		values := map[row]map[string][]float64{}
		failedRuns := map[string]int{}
		for range *rounds {
			takeTurns(servers, func(s server, endTurn func()) {
				err := withCluster(s, w.name, w.flags, func(c *cluster) {
					c.endTurn = endTurn
					c.report = func(r row, value float64) {
						if values[r] == nil {
							rows, values[r] = append(rows, r), map[string][]float64{}
						}
						values[r][s.name] = append(values[r][s.name], value)
					}
					c.measurePeak("peak memory", c.memoryBytes, func() { w.run(c, max(1, int(float64(w.size)**scale))) })
					c.report(row{"peak resident memory", "MiB"}, c.peakResidentBytes()/mebibyte)
				})
				if err != nil {
					failedRuns[fmt.Sprintf("%s: %v", s.name, err)]++
				}
			})
		}

		for _, cause := range slices.Sorted(maps.Keys(failedRuns)) {
			fmt.Printf("| %s | %d of %d runs failed on %s | | | | |\n", w.name, failedRuns[cause], *rounds, cause)
		}
		for _, r := range rows {
			// A median would hide the one run in which something was lost.
			rank := 0.5
			if slices.Contains([]row{lostData, falseReactions, leasesLost, elections}, r) {
				rank = 1
			}
			etcd, metastore := quantile(values[r]["etcd"], rank), quantile(values[r]["MetaStore"], rank)
			result := formatNumber(metastore)
			if missesTarget(r, etcd, metastore) {
				result, failed = "**"+result+"**", true
			}
			fmt.Printf("| %s | %s | %s | %s | %s | %s |\n", w.name, r.measure, r.unit, formatNumber(etcd), result, formatNumber(metastore/etcd))
		}
	}
}
