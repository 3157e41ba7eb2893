package main

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
)

type outcome string

const (
	pass    outcome = "pass"
	fail    outcome = "fail"
	skip    outcome = "skip"
	exclude outcome = "exclude"
)

// expectations is the content of expectations.txt. An id is `suite/Test` or `suite/Test/subtest`.
type expectations struct {
	ids      []string
	outcomes map[string]outcome
	serial   map[string]bool
}

func parseExpectations(text string) (expectations, error) {
	e := expectations{outcomes: map[string]outcome{}, serial: map[string]bool{}}
	var kind outcome
	for number, line := range strings.Split(text, "\n") {
		id := strings.TrimSpace(line)
		header, reason, _ := strings.Cut(line, ": ")
		depth := strings.Count(id, "/")
		switch {
		case id == "" || id[0] == '#':
		case slices.Contains([]outcome{fail, skip, exclude, "serial"}, outcome(header)) && strings.TrimSpace(reason) != "":
			kind = outcome(header)
		case kind == "" || id == line || depth == 0 || depth > 1 && kind != fail && kind != exclude || slices.Contains(e.ids, id):
			return e, fmt.Errorf("line %d of the expectations is invalid or repeated: %s", number+1, line)
		case kind == "serial":
			e.ids, e.serial[id] = append(e.ids, id), true
		default:
			e.ids, e.outcomes[id] = append(e.ids, id), kind
		}
	}
	return e, nil
}

// allowsFailure reports whether a test, or one of its parents, is expected to fail.
func (e expectations) allowsFailure(id string) bool {
	return id != "." && (e.outcomes[id] == fail || e.allowsFailure(path.Dir(id)))
}

// check compares the outcomes of a top-level test and its subtests with the expected ones, and
// describes each difference.
func (e expectations) check(topLevelID string, outcomes map[string]outcome, aborted bool) (problems []string) {
	if aborted && !e.allowsFailure(topLevelID) {
		return []string{topLevelID + ": panicked or timed out"}
	}
	for _, id := range slices.Sorted(maps.Keys(outcomes)) {
		switch got, want := outcomes[id], e.outcomes[id]; {
		case want == exclude:
		case want == fail && got != fail:
			problems = append(problems, fmt.Sprintf("%s: unexpected %s, listed as fail", id, got))
		// A test also fails if one of its subtests does. The subtest is checked separately.
		case got == fail && !e.allowsFailure(id) && !hasSubtest(outcomes, id, fail):
			problems = append(problems, id+": unexpected failure")
		case got == skip && e.outcomes[topLevelID] != skip && !e.allowsFailure(id):
			problems = append(problems, id+": unexpected skip")
		}
	}
	if e.outcomes[topLevelID] == skip && outcomes[topLevelID] != skip && !hasSubtest(outcomes, topLevelID, skip) {
		problems = append(problems, topLevelID+": listed as skip, but nothing was skipped")
	}
	for _, id := range e.ids {
		if strings.HasPrefix(id, topLevelID+"/") && outcomes[id] == "" {
			problems = append(problems, id+": listed, but did not run")
		}
	}
	return problems
}

// hasSubtest reports whether a test has a subtest with this outcome. An empty outcome matches any.
func hasSubtest(outcomes map[string]outcome, id string, want outcome) bool {
	prefix := id + "/"
	for other, got := range outcomes {
		if strings.HasPrefix(other, prefix) && (want == "" || got == want) {
			return true
		}
	}
	return false
}
