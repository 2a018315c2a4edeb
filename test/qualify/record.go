package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

const (
	recordPath   = "test/qualify/results.tsv"
	recordHeader = "# Written by `make qualify`. Do not edit.\n# test\tresult\tcommit\tattempts\tseconds\tended\n"
)

// These are the verdicts. A test is flaky if it passes on a commit on which it has failed. Only a
// pass on a later commit clears that verdict.
const (
	passed = "passed"
	failed = "failed"
	flaky  = "flaky"
)

// result is the outcome of a test's latest run.
type result struct {
	verdict, commit string
	// attempts counts the runs since the previous pass, including this run.
	attempts int
	took     time.Duration
	ended    time.Time
}

// after returns r as it is recorded when it follows previous, which is zero for a first run.
func (r result) after(previous result) result {
	r.attempts = 1
	if previous.verdict == passed {
		return r
	}
	r.attempts += previous.attempts
	if r.verdict == passed && r.commit == previous.commit {
		r.verdict = flaky
	}
	return r
}

// record holds the results by test name.
type record map[string]result

func readRecord() (record, error) {
	text, err := os.ReadFile(recordPath)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	results := record{}
	for line := range strings.Lines(string(text)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		var r result
		var name, ended string
		var seconds int
		_, err := fmt.Sscanln(line, &name, &r.verdict, &r.commit, &r.attempts, &seconds, &ended)
		if err == nil {
			r.ended, err = time.Parse(time.RFC3339, ended)
		}
		if err != nil {
			return nil, fmt.Errorf("read %s: invalid line %q: %w", recordPath, line, err)
		}
		r.took = time.Duration(seconds) * time.Second
		results[name] = r
	}
	return results, nil
}

// addResult records a run, and returns the recorded result. It drops the results of tests that no
// longer exist. Several runners can share the record.
func addResult(name string, r result, all []test) (result, error) {
	lock, err := os.Open(filepath.Dir(recordPath))
	if err != nil {
		return result{}, err
	}
	defer lock.Close()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return result{}, fmt.Errorf("lock %s: %w", recordPath, err)
	}
	results, err := readRecord()
	if err != nil {
		return result{}, err
	}
	results[name] = r.after(results[name])
	next := filepath.Join(logDir, filepath.Base(recordPath))
	if err := os.WriteFile(next, results.format(all), 0o644); err != nil {
		return result{}, err
	}
	return results[name], os.Rename(next, recordPath)
}

func (results record) format(tests []test) []byte {
	text := []byte(recordHeader)
	for _, t := range tests {
		if r, ran := results[t.name]; ran {
			text = fmt.Appendf(text, "%s\t%s\t%s\t%d\t%.0f\t%s\n",
				t.name, r.verdict, r.commit, r.attempts, r.took.Seconds(), r.ended.UTC().Format(time.RFC3339))
		}
	}
	return text
}
