package main

import (
	"bytes"
	"context"
	"encoding/xml"
	"fmt"
	"io"
	"log"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"
)

// A clientSuite is the test suite of a client library. Some of its tests fail on a current etcd
// too, so it runs against both servers, and the outcomes must be equal.
type clientSuite struct {
	name string
	// How many tests must pass on etcd. With a broken installation, all would fail on both servers.
	passesMin int
}

// library is the name by which the scripts in clients/ know the suite.
func (s clientSuite) library() string { return strings.TrimPrefix(s.name, "client-") }

var clientSuites = []clientSuite{
	{"client-aetcd", 60},
	{"client-etcd3gw", 23},
	{"client-node-etcd3", 145},
	{"client-pyetcd", 79},
	{"client-python-etcd3", 77},
	{"client-rust-etcd-client", 23},
}

// clientTimeout limits one run of a whole suite.
const clientTimeout = 20 * time.Minute

// A comparison is the result of a clientSuite.
type comparison struct {
	suite clientSuite
	// The number of tests with the same outcome on both servers, by that outcome.
	equal map[outcome]int
	// The number of tests that expectations.txt allows to differ.
	listed   int
	problems []string
}

// compareClient runs a suite against etcd and against the server under test.
func (r *runner) compareClient(ctx context.Context, s clientSuite, expected expectations) comparison {
	install := exec.CommandContext(ctx, "clients/install.sh", s.library())
	install.Stderr = os.Stderr
	directory, err := install.Output()
	if err != nil {
		return comparison{suite: s, problems: []string{fmt.Sprintf("%s: cannot be installed: %v", s.name, err)}}
	}

	var outcomes [2]map[string]outcome
	for i, side := range []struct{ name, binary string }{{"etcd", *tools + "/etcd"}, {"server", r.bin + "/etcd"}} {
		log.Printf("running %s against %s", s.name, side.name)
		scratch := filepath.Join(r.results, s.name, side.name)
		outcomes[i], err = r.runClient(ctx, s, strings.TrimSpace(string(directory)), side.binary, scratch)
		if err != nil {
			return comparison{suite: s, problems: []string{fmt.Sprintf("%s: %v; see %s.log", s.name, err, scratch)}}
		}
	}
	return expected.compare(s, outcomes[0], outcomes[1])
}

func (r *runner) runClient(ctx context.Context, s clientSuite, directory, server, scratch string) (map[string]outcome, error) {
	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()
	check(os.MkdirAll(scratch, 0o755))
	defer os.RemoveAll(scratch + "/data")
	defer os.RemoveAll(scratch + "/source")
	logFile := must(os.Create(scratch + ".log"))
	defer logFile.Close()

	arguments := slices.Concat(r.isolationCommand, []string{must(filepath.Abs("clients/run.sh")), s.library(), directory, server})
	command := exec.CommandContext(ctx, arguments[0], arguments[1:]...)
	command.Dir, command.Stdout, command.Stderr = scratch, logFile, logFile
	// Some suites call etcdctl.
	command.Env = []string{"PATH=" + r.bin + ":" + os.Getenv("PATH"), "HOME=" + scratch, "LANG=C.UTF-8"}
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	check(command.Start())
	err := command.Wait()
	_ = syscall.Kill(-command.Process.Pid, syscall.SIGKILL)
	if err != nil {
		return nil, fmt.Errorf("the run failed or timed out: %w", err)
	}

	report, err := os.ReadFile(scratch + "/report")
	if err != nil {
		return nil, err
	}
	return parseReport(s.name, report)
}

var rustTestLine = regexp.MustCompile(`(?m)^test (\S+) \.\.\. (\w+)`)

// parseReport reads JUnit XML, or the output of a Rust test binary.
func parseReport(suiteName string, report []byte) (map[string]outcome, error) {
	outcomes := map[string]outcome{}
	// A name may repeat, for example if a test passes and its teardown fails. A failure then
	// prevails.
	record := func(name string, got outcome) {
		if id := suiteName + "/" + strings.ReplaceAll(strings.TrimSpace(name), "/", "_"); outcomes[id] != fail {
			outcomes[id] = got
		}
	}

	if !bytes.HasPrefix(report, []byte("<")) {
		for _, match := range rustTestLine.FindAllStringSubmatch(string(report), -1) {
			switch match[2] {
			case "ok":
				record(match[1], pass)
			case "ignored":
				record(match[1], skip)
			default:
				record(match[1], fail)
			}
		}
		return outcomes, nil
	}

	for decoder := xml.NewDecoder(bytes.NewReader(report)); ; {
		token, err := decoder.Token()
		if err == io.EOF {
			return outcomes, nil
		} else if err != nil {
			return nil, err
		}
		start, isStart := token.(xml.StartElement)
		if !isStart || start.Name.Local != "testcase" {
			continue
		}

		var test struct {
			Class   string    `xml:"classname,attr"`
			Name    string    `xml:"name,attr"`
			Failure *struct{} `xml:"failure"`
			Error   *struct{} `xml:"error"`
			Skipped *struct{} `xml:"skipped"`
		}
		if err := decoder.DecodeElement(&test, &start); err != nil {
			return nil, err
		}
		switch name := test.Class + " " + test.Name; {
		case test.Failure != nil || test.Error != nil:
			record(name, fail)
		case test.Skipped != nil:
			record(name, skip)
		default:
			record(name, pass)
		}
	}
}

// compare describes each test whose outcome differs between etcd and the server, unless that is
// expected.
func (e expectations) compare(s clientSuite, etcd, server map[string]outcome) comparison {
	c := comparison{suite: s, equal: map[outcome]int{}}
	tests := maps.Clone(etcd)
	maps.Copy(tests, server)
	for _, id := range e.ids {
		if strings.HasPrefix(id, s.name+"/") && tests[id] == "" {
			c.problems = append(c.problems, id+": listed, but does not exist")
		}
	}

	passesOnEtcd := 0
	for _, id := range slices.Sorted(maps.Keys(tests)) {
		if etcd[id] == pass {
			passesOnEtcd++
		}
		switch want := e.outcomes[id]; {
		case want == exclude, want != "" && server[id] == want && etcd[id] != want:
			c.listed++
		case want == "" && server[id] == etcd[id]:
			c.equal[etcd[id]]++
		default:
			c.problems = append(c.problems, fmt.Sprintf("%s: %q on etcd, %q on the server, listed as %q", id, etcd[id], server[id], want))
		}
	}
	if passesOnEtcd < s.passesMin {
		c.problems = append(c.problems, fmt.Sprintf("%s: %d tests pass on etcd, instead of at least %d", s.name, passesOnEtcd, s.passesMin))
	}
	return c
}

func printComparisons(comparisons []comparison) {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
	defer table.Flush()
	fmt.Fprintln(table, "\nclient\tpass on both\tskipped on both\tfail on both\tlisted differences\tproblems\t")
	for _, c := range comparisons {
		fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%d\t%d\t\n", c.suite.name, c.equal[pass], c.equal[skip], c.equal[fail], c.listed, len(c.problems))
	}
}
