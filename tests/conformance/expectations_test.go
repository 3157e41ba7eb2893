package main

import (
	"strings"
	"testing"
)

func TestCheckReportsUnexpectedOutcomes(t *testing.T) {
	expected := must(parseExpectations("fail: why\n  s/Fails\n  s/Partly/a\nskip: why\n  s/Skips\nexclude: why\n  s/Racy/a\n"))
	type outcomes = map[string]outcome
	for _, c := range []struct {
		topLevelID string
		outcomes   outcomes
		aborted    bool
		problems   string
	}{
		{"s/T", outcomes{"s/T": pass, "s/T/a": pass}, false, ""},
		{"s/T", outcomes{"s/T": pass, "s/T/a": skip}, false, "s/T/a: unexpected skip"},
		{"s/Skips", outcomes{"s/Skips": pass, "s/Skips/a": skip}, false, ""},
		{"s/Skips", outcomes{"s/Skips": fail, "s/Skips/a": skip}, false, "s/Skips: unexpected failure"},
		{"s/Racy", outcomes{"s/Racy": fail, "s/Racy/a": fail}, false, ""},
		{"s/T", outcomes{"s/T": fail, "s/T/a": pass}, false, "s/T: unexpected failure"},
		{"s/T", outcomes{"s/T": skip}, false, "s/T: unexpected skip"},
		{"s/Fails", outcomes{"s/Fails": fail, "s/Fails/a": fail}, false, ""},
		{"s/Fails", outcomes{"s/Fails": pass}, false, "s/Fails: unexpected pass, listed as fail"},
		{"s/Skips", outcomes{"s/Skips": pass}, false, "s/Skips: listed as skip, but nothing was skipped"},
		{"s/Partly", outcomes{"s/Partly": fail, "s/Partly/a": fail, "s/Partly/b": pass}, false, ""},
		{"s/Partly", outcomes{"s/Partly": fail, "s/Partly/a": fail, "s/Partly/b": fail}, false, "s/Partly/b: unexpected failure"},
		{"s/Partly", outcomes{"s/Partly": fail, "s/Partly/a": fail}, true, "s/Partly: panicked or timed out"},
		{"s/Partly", outcomes{"s/Partly": pass}, false, "s/Partly/a: listed, but did not run"},
	} {
		if got := strings.Join(expected.check(c.topLevelID, c.outcomes, c.aborted), "; "); got != c.problems {
			t.Errorf("%v: got %q, want %q", c.outcomes, got, c.problems)
		}
	}
}

func TestInvalidExpectationsAreRejected(t *testing.T) {
	for _, list := range []string{"  s/NoReason", "fail: \n  s/T", "fail: why\n  s/T\n  s/T", "skip: why\n  s/T/subtest"} {
		if _, err := parseExpectations(list); err == nil {
			t.Errorf("%q is accepted", list)
		}
	}
}
