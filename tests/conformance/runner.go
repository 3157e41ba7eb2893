package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// etcd's root module has the sample configuration file that one e2e test needs.
const sampleModule = "go.etcd.io/etcd/v3@v3.7.3"

// A test is a top-level test of a suite, and its result.
type test struct {
	suite suite
	name  string
	// The source directory of its package.
	source string

	// The outcomes of the test and its subtests, by id.
	outcomes map[string]outcome
	// The process panicked, timed out or was killed, so subtests may be missing.
	aborted  bool
	elapsed  time.Duration
	problems []string
}

func (t *test) id() string { return t.suite.name + "/" + t.name }

type runner struct {
	bin, results, test2json, fixtures, sampleConfig string
	// The command prefix that runs a test in a new network namespace. Empty if this user cannot
	// create namespaces.
	isolationCommand []string
}

func newRunner() *runner {
	r := &runner{
		bin:              filepath.Join(*output, "bin"),
		results:          filepath.Join(*output, "results"),
		isolationCommand: findIsolationCommand(),
	}
	if r.isolationCommand == nil {
		log.Print("network namespaces are not permitted, and the tests use fixed ports: running them one by one")
		*jobs = 1
	}
	check(os.RemoveAll(r.results))
	check(os.MkdirAll(r.bin, 0o755))
	for name, target := range map[string]string{"etcd": *server, "etcdctl": *tools + "/etcdctl", "etcdutl": *tools + "/etcdutl"} {
		_ = os.Remove(filepath.Join(r.bin, name))
		check(os.Symlink(must(exec.LookPath(target)), filepath.Join(r.bin, name)))
	}
	return r
}

// namespaceSetup prepares a new network namespace. TestEtcdPeerLocalAddr needs an address other
// than 127.0.0.1, and finds it by looking up the route to 8.8.8.8. No packet leaves the namespace.
//
// kube-apiserver does not start without a default route, from which it derives its own address.
const namespaceSetup = "ip link set lo up && ip address add 192.0.2.10/32 dev lo && " +
	"ip route add 8.8.8.8 dev lo src 192.0.2.10 && " +
	`{ [ -z "$KUBE_INTEGRATION_ETCD_URL" ] || ip route add default dev lo src 192.0.2.10; }`

func findIsolationCommand() []string {
	for _, flags := range [][]string{{"--net"}, {"--net", "--map-root-user"}} {
		prefix := slices.Concat([]string{"unshare"}, flags, []string{"sh", "-c", namespaceSetup + ` && exec "$@"`, "sh"})
		if exec.Command(prefix[0], append(prefix[1:], "true")...).Run() == nil {
			return prefix
		}
	}
	return nil
}

func goOutput(directory string, arguments ...string) string {
	command := exec.Command(*goCommand, arguments...)
	command.Dir, command.Stderr = directory, os.Stderr
	return strings.TrimSpace(string(must(command.Output())))
}

func (r *runner) binary(s suite) string { return filepath.Join(r.bin, s.name+".test") }

// prepareGo fetches what the Go suites need besides their binaries.
func (r *runner) prepareGo() {
	var sample struct{ Dir string }
	check(json.Unmarshal([]byte(goOutput(os.TempDir(), "mod", "download", "-json", sampleModule)), &sample))
	r.sampleConfig = filepath.Join(sample.Dir, "etcd.conf.yml.sample")
	r.fixtures = filepath.Join(goOutput(etcdModule, "list", "-f", "{{.Dir}}", "go.etcd.io/etcd/tests/v3/e2e"), "../fixtures")
	r.test2json = goOutput(etcdModule, "tool", "-n", "test2json")
}

// sourceLinks is the directory, beside the test binaries, that linkKubernetesSources fills.
const sourceLinks = "sources"

// linkKubernetesSources lets the test API servers find their certificates. They look beside their
// own source files, which -trimpath has recorded as MODULE@VERSION/…, below the directory
// $TEST_SRCDIR/$TEST_WORKSPACE. The module cache has other names for modules that go.mod replaces.
func (r *runner) linkKubernetesSources() {
	for _, module := range []string{"k8s.io/kubernetes", "k8s.io/apiextensions-apiserver"} {
		listed := goOutput(kubernetesModule, "list", "-m", "-f", "{{.Path}}@{{.Version}} {{.Dir}}", module)
		name, directory, _ := strings.Cut(listed, " ")

		link := filepath.Join(r.bin, sourceLinks, name)
		check(os.MkdirAll(filepath.Dir(link), 0o755))
		_ = os.Remove(link)
		check(os.Symlink(directory, link))
	}
}

// build compiles a suite and lists its tests.
func (r *runner) build(s suite) (tests []*test) {
	if r.test2json == "" {
		r.prepareGo()
	}
	log.Printf("building %s", s.name)
	goOutput(s.module, "test", "-c", "-tags=e2e", "-vet=off", "-ldflags=-s", "-o", r.binary(s), s.pkg)
	source := goOutput(s.module, "list", "-f", "{{.Dir}}", s.pkg)
	if s.module == kubernetesModule {
		r.linkKubernetesSources()
	}

	list := exec.Command(r.binary(s), "-test.list=^Test")
	list.Env = r.environment(s, os.TempDir())
	for name := range strings.FieldsSeq(string(must(list.Output()))) {
		tests = append(tests, &test{suite: s, name: name, source: source})
	}
	return tests
}

// environment returns the variables of a test binary. It inherits few, since ETCD_NAME or
// http_proxy, for example, would affect the tests.
func (r *runner) environment(s suite, tempDir string) []string {
	path := os.Getenv("PATH")
	variables := []string{"TMPDIR=" + tempDir, "CONFORMANCE_SERVER=" + r.bin + "/etcd"}
	if debug := os.Getenv("EXPECT_DEBUG"); debug != "" {
		variables = append(variables, "EXPECT_DEBUG="+debug)
	}

	if s.module == kubernetesModule {
		// These start the first etcd in PATH, even to list their tests, unless something listens at
		// this URL. With the default port, 2379, they could write into the developer's own store.
		path = r.bin + ":" + path
		variables = append(variables, "KUBE_INTEGRATION_ETCD_URL=http://127.0.0.1:0")
		variables = append(variables, "TEST_SRCDIR="+r.bin, "TEST_WORKSPACE="+sourceLinks)
	}
	return append(variables, "PATH="+path)
}

// run runs a test once, in a process of its own. So a test that ends its process fails, and cannot
// keep the later tests of its package from running.
func (r *runner) run(ctx context.Context, t *test) {
	// The test binary dumps its stacks at its own timeout. This later deadline kills a binary that
	// hangs instead.
	ctx, cancel := context.WithTimeout(ctx, *timeout+10*time.Second)
	defer cancel()
	scratch := filepath.Join(r.results, t.id())
	check(os.MkdirAll(scratch+"/tests/work", 0o755))
	logFile := must(os.Create(scratch + ".log"))
	defer logFile.Close()
	// TMPDIR is outside the scratch directory to keep it short: a Unix socket path is limited to
	// 107 bytes.
	tempDir := must(os.MkdirTemp("", ""))
	defer os.RemoveAll(tempDir)

	arguments := slices.Concat(r.isolationCommand, []string{
		r.binary(t.suite), "-test.run=^" + t.name + "$", "-test.v=test2json", "-test.parallel=4", fmt.Sprint("-test.timeout=", *timeout),
	})
	directory := t.source
	if t.suite.module == etcdModule {
		// These tests write into their directory, and read two paths relative to it.
		directory = scratch + "/tests/work"
		check(os.Symlink(r.fixtures, scratch+"/tests/fixtures"))
		check(os.Symlink(r.sampleConfig, scratch+"/etcd.conf.yml.sample"))
		arguments = append(arguments, "-bin-dir="+r.bin)
	}
	command := exec.CommandContext(ctx, arguments[0], arguments[1:]...)
	command.Dir, command.Stdout, command.Stderr = directory, logFile, logFile
	command.Env = r.environment(t.suite, tempDir)
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	start := time.Now()
	check(command.Start())
	err := command.Wait()
	// Kill leftover processes. Servers that etcd's tests start are in other process groups, but get
	// SIGHUP when their pseudo-terminal closes.
	_ = syscall.Kill(-command.Process.Pid, syscall.SIGKILL)

	t.elapsed = time.Since(start)
	t.aborted = err != nil && command.ProcessState.ExitCode() != 1
	t.outcomes = r.readOutcomes(t.suite, logFile.Name())
	// Exit status 1 alone is not a failure. etcd's suites exit with 1 if a goroutine outlives the
	// last test, and some tests do not wait for their server to exit.
	if t.aborted || t.outcomes[t.id()] == "" {
		t.outcomes[t.id()] = fail
	}
}

func (r *runner) readOutcomes(s suite, logPath string) map[string]outcome {
	convert := exec.Command(r.test2json)
	convert.Stdin = bytes.NewReader(must(os.ReadFile(logPath)))
	outcomes := map[string]outcome{}
	for line := range bytes.Lines(must(convert.Output())) {
		var event struct{ Action, Test string }
		check(json.Unmarshal(line, &event))
		switch id, action := s.name+"/"+event.Test, outcome(event.Action); {
		case event.Test == "":
		case action == "run":
			// A test counts as failed until it reports a result.
			outcomes[id] = fail
		case action == pass, action == fail, action == skip:
			outcomes[id] = action
		}
	}
	return outcomes
}
