package main

import (
	"maps"
	"testing"
)

func TestReportsAreParsed(t *testing.T) {
	want := map[string]outcome{"s/a": pass, "s/b": fail, "s/c": skip}
	for _, report := range []string{
		"\nrunning 3 tests\ntest a ... ok\ntest b ... FAILED\ntest c ... ignored\n\ntest result: FAILED.",
		`<testsuite><testcase name="a"/><testcase name="b"><failure/></testcase><testcase name="b"/>` +
			`<testcase name="c"><skipped/></testcase></testsuite>`,
	} {
		if got := must(parseReport("s", []byte(report))); !maps.Equal(got, want) {
			t.Errorf("%q: got %v", report, got)
		}
	}
}

func TestCompareReportsDifferences(t *testing.T) {
	type outcomes = map[string]outcome
	for _, c := range []struct {
		listed       string
		etcd, server outcomes
		problems     int
	}{
		{"", outcomes{"s/a": pass, "s/b": fail}, outcomes{"s/a": pass, "s/b": fail}, 0},
		{"", outcomes{"s/a": pass}, outcomes{"s/a": fail}, 1},
		{"", outcomes{"s/a": pass}, outcomes{"s/a": skip}, 1},
		{"", outcomes{"s/a": pass}, outcomes{}, 1},
		{"", outcomes{}, outcomes{}, 1},
		{"", outcomes{"s/a": skip}, outcomes{"s/a": skip}, 1},
		{"fail: why\n  s/a", outcomes{"s/a": pass}, outcomes{"s/a": fail}, 0},
		{"fail: why\n  s/a", outcomes{"s/a": pass}, outcomes{"s/a": pass}, 1},
		{"exclude: why\n  s/a", outcomes{"s/a": pass}, outcomes{"s/a": fail}, 0},
		{"exclude: why\n  s/b", outcomes{"s/a": pass}, outcomes{"s/a": pass}, 1},
	} {
		got := must(parseExpectations(c.listed)).compare(clientSuite{"s", 1}, c.etcd, c.server)
		if len(got.problems) != c.problems {
			t.Errorf("%+v: got %q", c, got.problems)
		}
	}
}
