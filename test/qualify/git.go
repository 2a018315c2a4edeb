package main

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
)

// exceptRecord is a pathspec for all files but the record. Committing results does not change the
// code under test.
const exceptRecord = ":!" + recordPath

// git runs git and returns its output without the final newline.
func git(args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.Command("git", args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w: %s", args[0], err, strings.TrimSpace(stderr.String()))
	}
	return strings.TrimSuffix(string(out), "\n"), nil
}

// lastChange returns the latest commit up to revision that changed more than the record.
func lastChange(revision string) (string, error) {
	return git("log", "-1", "--format=%h", "--abbrev=12", "--end-of-options", revision, "--", exceptRecord)
}

// checkedOut returns the commit of the code under test. It fails if the code differs from that
// commit. The inputs that a failed fuzzer saves do not count.
func checkedOut() (string, error) {
	changes, err := git("status", "--porcelain", "--untracked-files=all", "--", exceptRecord, ":!*/testdata/fuzz/*",
		":!*/testdata/rapid/*")
	if err != nil {
		return "", err
	}
	if changes != "" {
		return "", fmt.Errorf("results are recorded by commit: commit these changes first:\n%s", changes)
	}
	return lastChange("HEAD")
}

// descendantsOf returns a function that reports whether a commit is on the way from revision to
// HEAD. If revision is empty, the function accepts every commit.
func descendantsOf(revision string) (func(commit string) bool, error) {
	if revision == "" {
		return func(string) bool { return true }, nil
	}
	first, err := lastChange(revision)
	if err != nil {
		return nil, err
	}
	later, err := git("log", "--format=%h", "--abbrev=12", "--ancestry-path", first+"..HEAD")
	if err != nil {
		return nil, err
	}
	commits := append(strings.Fields(later), first)
	return func(commit string) bool { return slices.Contains(commits, commit) }, nil
}
