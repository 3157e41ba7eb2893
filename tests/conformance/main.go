// Command conformance builds the test suites of etcd and Kubernetes, runs them against a server
// binary, and compares the outcomes with expectations.txt. It also runs the suites of client
// libraries against that server and etcd, and compares the two. See README.md.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"text/tabwriter"
	"time"
)

// A suite is a Go package with tests.
type suite struct {
	name, module, pkg string
}

const (
	etcdModule       = "."
	apiserverModule  = "apiserver"
	kubernetesModule = "kubernetes"
)

// The suites with the longest tests start first.
var suites = []suite{
	{"common", etcdModule, "go.etcd.io/etcd/tests/v3/common"},
	{"e2e", etcdModule, "go.etcd.io/etcd/tests/v3/e2e"},
	{"robustness", etcdModule, "./robustness"},
	{"apiserver-cacher", apiserverModule, "k8s.io/apiserver/pkg/storage/cacher"},
	{"apiserver-consistency", apiserverModule, "k8s.io/apiserver/pkg/storage/cacher/consistency"},
	{"apiserver-delegator", apiserverModule, "k8s.io/apiserver/pkg/storage/cacher/delegator"},
	{"apiserver-etcd3", apiserverModule, "k8s.io/apiserver/pkg/storage/etcd3"},
	{"apiserver-factory", apiserverModule, "k8s.io/apiserver/pkg/storage/storagebackend/factory"},
	{"kubernetes-apiserver", kubernetesModule, "k8s.io/kubernetes/test/integration/apiserver"},
	{"kubernetes-transformation", kubernetesModule, "k8s.io/kubernetes/test/integration/controlplane/transformation"},
	{"kubernetes-garbagecollector", kubernetesModule, "k8s.io/kubernetes/test/integration/garbagecollector"},
	{"kubernetes-apimachinery", kubernetesModule, "k8s.io/kubernetes/test/integration/apimachinery"},
	{"kubernetes-client", kubernetesModule, "k8s.io/kubernetes/test/integration/client"},
	{"kubernetes-etcd", kubernetesModule, "k8s.io/kubernetes/test/integration/etcd"},
}

// isSelected reports whether the filter selects this suite. Kubernetes' integration tests take long
// to build, so the filter must name them: "apiserver" does not select "kubernetes-apiserver".
func (s suite) isSelected(filter *regexp.Regexp) bool {
	if s.module == kubernetesModule && !strings.Contains(filter.String(), "kubernetes") {
		return false
	}
	return filter.MatchString(s.name)
}

var (
	server       = flag.String("server", "", "the server binary under test")
	tools        = flag.String("tools", "", "the directory with etcd, etcdctl and etcdutl")
	output       = flag.String("output", "", "the directory for test binaries and logs")
	suitePattern = flag.String("suites", "", "run only the suites that match this regular expression")
	testPattern  = flag.String("tests", "", "run only the top-level tests that match this regular expression")
	jobs         = flag.Int("jobs", 3*runtime.NumCPU(), "the number of tests that run at once")
	timeout      = flag.Duration("timeout", 6*time.Minute, "the timeout of each top-level test")
	goCommand    = flag.String("go", "go", "the go command")
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("conformance: ")
	flag.Parse()
	expected := must(parseExpectations(string(must(os.ReadFile("expectations.txt")))))
	runner := newRunner()
	suiteFilter := must(regexp.Compile(*suitePattern))
	tests, problems := selectTests(runner, suiteFilter, expected)
	// A client's tests share one server and depend on their order, so they cannot be selected.
	clients := slices.DeleteFunc(slices.Clone(clientSuites), func(s clientSuite) bool {
		return *testPattern != "" || !suiteFilter.MatchString(s.name)
	})
	if len(tests)+len(clients) == 0 {
		log.Fatal("no test matches")
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	start := time.Now()
	var parallel, heavy, serial []*test
	for _, t := range tests {
		switch {
		case expected.outcomes[t.id()] == exclude:
			t.outcomes = map[string]outcome{t.id(): exclude}
		case expected.serial[t.id()]:
			serial = append(serial, t)
		case t.suite.module == kubernetesModule:
			heavy = append(heavy, t)
		default:
			parallel = append(parallel, t)
		}
	}
	log.Printf("running %d tests in parallel, then %d one by one, then %d client suites", len(parallel)+len(heavy), len(serial), len(clients))
	runAll(ctx, runner, expected, parallel, *jobs)
	// Each of these starts an API server, which keeps a core busy, and gives up if that is slow.
	runAll(ctx, runner, expected, heavy, min(*jobs, runtime.NumCPU()))
	runAll(ctx, runner, expected, serial, 1)
	var comparisons []comparison
	for _, s := range clients {
		if ctx.Err() == nil {
			comparisons = append(comparisons, runner.compareClient(ctx, s, expected))
		}
	}
	if ctx.Err() != nil {
		log.Fatal("interrupted")
	}

	if len(tests) > 0 {
		printTable(tests, expected)
	}
	if len(comparisons) > 0 {
		printComparisons(comparisons)
	}
	for _, c := range comparisons {
		problems = append(problems, c.problems...)
	}
	for _, t := range tests {
		problems = append(problems, t.problems...)
	}
	fmt.Printf("\n%d problems in %s. Logs: %s\n", len(problems), time.Since(start).Round(time.Second), runner.results)
	if len(problems) > 0 {
		log.Fatal("\n" + strings.Join(problems, "\n"))
	}
}

// selectTests builds the selected Go suites. It returns their selected tests, and a problem for
// each test in expectations.txt that does not exist.
func selectTests(runner *runner, suiteFilter *regexp.Regexp, expected expectations) (tests []*test, problems []string) {
	testFilter := must(regexp.Compile(*testPattern))
	existingTests, unselectedSuites := map[string]bool{}, map[string]bool{}
	for _, s := range clientSuites {
		unselectedSuites[s.name] = true
	}
	for _, s := range suites {
		if !s.isSelected(suiteFilter) {
			unselectedSuites[s.name] = true
			continue
		}
		built := runner.build(s)
		if len(built) == 0 {
			problems = append(problems, s.name+": has no test")
		}
		for _, t := range built {
			existingTests[t.id()] = true
			if testFilter.MatchString(t.name) {
				tests = append(tests, t)
			}
		}
	}
	for _, id := range expected.ids {
		if parts := strings.Split(id, "/"); !unselectedSuites[parts[0]] && !existingTests[parts[0]+"/"+parts[1]] {
			problems = append(problems, id+": listed, but does not exist")
		}
	}
	return tests, problems
}

func runAll(ctx context.Context, runner *runner, expected expectations, tests []*test, jobs int) {
	slots := make(chan struct{}, max(jobs, 1))
	var running sync.WaitGroup
	for _, t := range tests {
		if slots <- struct{}{}; ctx.Err() != nil {
			break
		}
		running.Go(func() {
			defer func() { <-slots }()
			runner.run(ctx, t)
			t.problems = expected.check(t.id(), t.outcomes, t.aborted)
			verdict := "ok"
			if len(t.problems) > 0 {
				verdict = "UNEXPECTED"
			} else {
				_ = os.RemoveAll(filepath.Join(runner.results, t.id()))
			}
			log.Printf("%-10s %4s %5.1fs %s", verdict, t.outcomes[t.id()], t.elapsed.Seconds(), t.id())
		})
	}
	running.Wait()
}

// printTable prints a summary per suite. A case is a test or subtest that has no subtests.
func printTable(tests []*test, expected expectations) {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
	defer table.Flush()
	fmt.Fprintln(table, "\nsuite\ttests\tcases passed\tskipped\texpected failures\texcluded\tproblems\t")
	for _, s := range suites {
		cases, count, problems := map[outcome]int{}, 0, 0
		for _, t := range slices.DeleteFunc(slices.Clone(tests), func(t *test) bool { return t.suite != s }) {
			count++
			problems += len(t.problems)
			for id, got := range t.outcomes {
				if expected.outcomes[id] == exclude {
					cases[exclude]++
				} else if !hasSubtest(t.outcomes, id, "") && (got != fail || expected.allowsFailure(id)) {
					cases[got]++
				}
			}
		}
		if count > 0 {
			fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%d\t%d\t%d\t\n", s.name, count, cases[pass], cases[skip], cases[fail], cases[exclude], problems)
		}
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
