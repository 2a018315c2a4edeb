package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
)

const (
	modulePrefix = "github.com/argon-cluster/argon/"
	// slowSeconds is the minimum duration of a passing test that is reported on a line of its own.
	slowSeconds = 10
	// excerptLines is how much of a failed test's output the summary repeats.
	excerptLines = 6
	// raceHeader starts a report of the race detector.
	raceHeader = "WARNING: DATA RACE\n"
	// timeoutHeader starts the goroutine dump of a package that exceeded -timeout.
	timeoutHeader = "panic: test timed out"
)

// event is one line of `go test -json`; see `go doc cmd/test2json`.
type event struct {
	Action, Package, Test, Output string
	// Elapsed is in seconds.
	Elapsed float64
}

// testID identifies a test, or a whole package if name is empty.
type testID struct{ pkg, name string }

func (id testID) String() string { return strings.TrimSpace(id.pkg + " " + id.name) }

// result is a failed or skipped test and the lines that explain why.
type result struct {
	id     testID
	reason []string
}

type report struct {
	out io.Writer
	// output holds the output of the tests and packages that have not finished.
	output          map[testID][]string
	passed          int
	failed, skipped []result
}

func newReport(out io.Writer) *report {
	return &report{out: out, output: map[testID][]string{}}
}

// read processes events until the end of in. Lines that are not JSON are copied through.
func (r *report) read(in io.Reader) error {
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var e event
		if json.Unmarshal(lines.Bytes(), &e) != nil {
			fmt.Fprintln(r.out, lines.Text())
			continue
		}
		r.add(e)
	}
	if err := lines.Err(); err != nil {
		return fmt.Errorf("read test events: %w", err)
	}
	return nil
}

func (r *report) add(e event) {
	id := testID{strings.TrimPrefix(e.Package, modulePrefix), e.Test}
	switch e.Action {
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "run":
		// A test that hangs without any output must be reported too.
		r.output[id] = nil
	case "output":
		if !strings.HasPrefix(e.Output, "=== ") {
			r.output[id] = append(r.output[id], e.Output)
		}
	case "pass":
		r.pass(id, e.Elapsed)
	case "skip":
		if id.name != "" { // A package without test files is reported as skipped.
			r.skipped = append(r.skipped, result{id, excerpt(r.output[id])})
		}
		delete(r.output, id)
	case "fail":
		r.fail(id)
	}
}

func (r *report) pass(id testID, seconds float64) {
	// If an Example function has a data race, the testing package fails only the package, not the
	// example, and the package's output lacks the race report. Mark the example as failed here, so
	// that the report is shown.
	// Likewise, the goroutine dump of a timeout belongs to whichever test printed last, even if that
	// test has passed.
	if slices.ContainsFunc(r.output[id], isCrash) {
		r.fail(id)
		return
	}
	delete(r.output, id)
	if id.name == "" {
		fmt.Fprintf(r.out, "ok   %6.1fs %s\n", seconds, id)
		return
	}
	r.passed++
	if seconds >= slowSeconds && !strings.Contains(id.name, "/") {
		fmt.Fprintf(r.out, "     %6.1fs %s\n", seconds, id)
	}
}

// isCrash reports whether a line of output starts a race report or a goroutine dump.
func isCrash(line string) bool {
	return line == raceHeader || strings.HasPrefix(line, timeoutHeader) || strings.HasPrefix(line, "SIGQUIT: ")
}

func (r *report) fail(id testID) {
	if id.name == "" {
		// After a timeout or a crash, the running tests never report a result.
		for _, running := range slices.Collect(maps.Keys(r.output)) {
			if running.pkg == id.pkg && running != id {
				r.fail(running)
			}
		}
	}
	fmt.Fprintf(r.out, "FAIL %s\n%s", id, strings.Join(r.output[id], ""))
	r.failed = append(r.failed, result{id, excerpt(r.output[id])})
	delete(r.output, id)
}

// finish prints the summary. It returns an error unless the run succeeded.
func (r *report) finish(maySkip func(testID) bool) error {
	failed, skipped := r.failed, 0
	for _, s := range r.skipped {
		if !maySkip(s.id) {
			s.reason = append(s.reason, "skipped, but not listed in test/report/allowed-skips.txt")
			failed = append(failed, s)
			continue
		}
		skipped++
		r.print("skipped", s)
	}
	for _, f := range failed {
		r.print("failed", f)
	}
	fmt.Fprintf(r.out, "%d passed, %d failed, %d skipped\n", r.passed, len(failed), skipped)
	switch {
	case len(failed) > 0:
		return errors.New("tests failed")
	case r.passed == 0:
		return errors.New("no test ran")
	}
	return nil
}

func (r *report) print(verdict string, res result) {
	fmt.Fprintf(r.out, "%s: %s\n", verdict, res.id)
	for _, line := range res.reason {
		fmt.Fprintf(r.out, "    %.300s\n", line)
	}
}

// excerpt returns the first lines of a test's output, without its result line.
func excerpt(output []string) []string {
	var lines []string
	for _, line := range output {
		if line = strings.TrimSpace(line); !strings.HasPrefix(line, "--- ") && len(lines) < excerptLines {
			lines = append(lines, line)
		}
	}
	return lines
}

// parseSkipList parses lines of the form "PACKAGE TEST REASON...". Empty lines
// and lines that start with # are ignored.
func parseSkipList(text string) (map[testID]bool, error) {
	allowed := map[testID]bool{}
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) == 0 || strings.HasPrefix(fields[0], "#") {
			continue
		}
		if len(fields) < 3 {
			return nil, fmt.Errorf("invalid skip list entry %q (want PACKAGE TEST REASON)", strings.TrimSpace(line))
		}
		allowed[testID{fields[0], fields[1]}] = true
	}
	return allowed, nil
}
