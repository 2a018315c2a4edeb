// Command qualify runs the tests that are too slow for CI, and keeps the record of their results.
// It implements `make qualify` and `make qualify-status`, and must run in the repository's root.
//
// It runs one test or package at a time, oldest result first, and records each result at once. A run
// can therefore be stopped at any time, and the next run continues where it stopped.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"
)

const (
	logDir = "build/qualify"
	// stopTimeout is the time that an interrupted test has to exit.
	stopTimeout = 10 * time.Second
)

type options struct {
	status bool
	// budget is the time after which no further test starts. Zero means no limit.
	budget time.Duration
	// pattern selects tests by name.
	pattern string
	// since is the commit that a pass must include in order to count.
	since string
}

func main() {
	var o options
	flag.BoolVar(&o.status, "status", false, "list the tests that lack a pass instead of running them")
	flag.DurationVar(&o.budget, "time", 0, "start no test after this time; 0 means no limit")
	flag.StringVar(&o.pattern, "run", "", "select the tests whose names match this regular expression")
	flag.StringVar(&o.since, "since", "", "count only the passes on this commit and its descendants")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	tests, err := suite()
	if err == nil {
		err = qualify(ctx, os.Stdout, tests, o)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "qualify:", err)
		os.Exit(1)
	}
}

func qualify(ctx context.Context, out io.Writer, all []test, o options) error {
	tests, err := matching(all, o.pattern)
	if err != nil {
		return err
	}
	results, err := readRecord()
	if err != nil {
		return err
	}
	if !o.status && o.pattern == "" {
		o.since = cmp.Or(o.since, "HEAD")
	}
	counts, err := descendantsOf(o.since)
	if err != nil {
		return err
	}
	pending := slices.Clone(tests)
	if o.status || o.since != "" { // A test that is requested by name runs even if it has passed.
		pending = slices.DeleteFunc(pending, func(t test) bool {
			return results[t.name].verdict == passed && counts(results[t.name].commit)
		})
	}
	slices.SortStableFunc(pending, func(a, b test) int { return results[a.name].ended.Compare(results[b.name].ended) })
	if o.status {
		return printStatus(out, results, pending, len(tests))
	}
	return runAll(ctx, out, pending, all, o.budget)
}

func matching(tests []test, pattern string) ([]test, error) {
	re, err := regexp.Compile(pattern)
	if err != nil {
		return nil, fmt.Errorf("select tests: %w", err)
	}
	tests = slices.DeleteFunc(slices.Clone(tests), func(t test) bool { return !re.MatchString(t.name) })
	if len(tests) == 0 {
		return nil, fmt.Errorf("no test matches %q", pattern)
	}
	return tests, nil
}

func printStatus(out io.Writer, results record, pending []test, total int) error {
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, t := range pending {
		switch r, ran := results[t.name]; {
		case !ran:
			fmt.Fprintf(table, "never ran\t%s\n", t.name)
		case r.verdict == passed:
			fmt.Fprintf(table, "last passed on %s\t%s\n", r.commit, t.name)
		default:
			fmt.Fprintf(table, "%s on %s\t%s\n", r.verdict, r.commit, t.name)
		}
	}
	if err := table.Flush(); err != nil {
		return err
	}
	if len(pending) > 0 {
		return fmt.Errorf("%d of %d tests lack a pass: run make qualify", len(pending), total)
	}
	fmt.Fprintf(out, "all %d tests have passed\n", total)
	return nil
}

// runAll runs the pending tests in order until the budget is spent.
func runAll(ctx context.Context, out io.Writer, pending, all []test, budget time.Duration) error {
	start, ran, failures := time.Now(), 0, 0
	for _, t := range pending {
		fmt.Fprintf(out, "[%d/%d] %s: ", ran+1, len(pending), t.name)
		r, err := run(ctx, t)
		if err == nil {
			r, err = addResult(t.name, r, all)
		}
		if err != nil {
			fmt.Fprintln(out, "not recorded")
			return fmt.Errorf("run %s: %w", t.name, err)
		}
		fmt.Fprintf(out, "%s in %v\n", r.verdict, r.took)
		ran++
		if r.verdict != passed {
			failures++
			fmt.Fprintf(out, "    see %s\n", logPath(t))
		}
		if budget > 0 && time.Since(start) >= budget {
			break
		}
	}
	fmt.Fprintf(out, "%d passed, %d failed, %d left for the next run\n", ran-failures, failures, len(pending)-ran)
	if failures > 0 {
		return errors.New("tests failed")
	}
	return nil
}

// run runs one test. It returns an error if the outcome cannot be attributed to a commit.
func run(ctx context.Context, t test) (result, error) {
	commit, err := checkedOut()
	if err != nil {
		return result{}, err
	}
	start, verdict := time.Now(), passed
	var exit *exec.ExitError
	switch err := execute(ctx, t, commit); {
	case ctx.Err() != nil:
		return result{}, context.Cause(ctx)
	case errors.As(err, &exit):
		verdict = failed
	case err != nil:
		return result{}, err
	}
	if now, _ := checkedOut(); now != commit {
		return result{}, errors.New("the source changed during the test: run make qualify in a separate clone")
	}
	return result{verdict: verdict, commit: commit, took: time.Since(start).Round(time.Second), ended: time.Now()}, nil
}

// execute runs a test's command. It appends the output to the test's log, so that a later pass does
// not erase the evidence of a failure.
func execute(ctx context.Context, t test, commit string) error {
	if err := os.MkdirAll(logDir, 0o755); err != nil {
		return err
	}
	log, err := os.OpenFile(logPath(t), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	fmt.Fprintf(log, "\n%s $ %s\n", commit, t.command)
	cmd := exec.CommandContext(ctx, "bash", "-o", "pipefail", "-c", t.command)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = stopTimeout
	return cmd.Run()
}

func logPath(t test) string {
	return filepath.Join(logDir, strings.ReplaceAll(t.name, "/", "-")+".log")
}
