package main

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestQualify(t *testing.T) {
	t.Chdir(t.TempDir())
	const commit = " && git add -A && git -c user.name=test -c user.email=test@example.com commit -qm test"
	tests := []test{{"a", "true"}, {"b", "test -e build/fixed"}, {"c", "true"}}
	status := options{status: true}
	for _, step := range []struct {
		name, before string
		options      options
		want         string
		ok           bool
	}{
		{
			name: "nothing has run", before: "git init && mkdir -p test/qualify && echo build >.gitignore" + commit,
			options: status, want: "never ran  c",
		},
		{name: "budget", options: options{budget: time.Nanosecond}, want: "1 passed, 0 failed, 2 left", ok: true},
		{name: "continuation", options: options{budget: time.Nanosecond}, want: "[1/2] b: failed"},
		{name: "oldest first", want: "[1/2] c: passed"},
		{name: "retry", before: "touch build/fixed" + commit, want: "[1/1] b: flaky"},
		{name: "a flaky test has not passed", options: status, want: "flaky on "},
		{name: "uncommitted change", before: "touch fix", want: "commit these changes first"},
		{name: "fix", before: "true" + commit, options: options{pattern: "b"}, want: "b: passed", ok: true},
		{name: "attempts", before: `grep -P '^b\tpassed\t\w+\t4\t' ` + recordPath, options: status, want: "all 3", ok: true},
		{name: "old passes", before: "true" + commit, options: options{status: true, since: "HEAD"}, want: "2 of 3"},
		{name: "later passes", options: options{status: true, since: "HEAD~2"}, want: "all 3", ok: true},
		{name: "by name", options: options{pattern: "b"}, want: "b: passed", ok: true},
		{name: "unknown commit", options: options{status: true, since: "nowhere"}, want: "nowhere"},
		{name: "unknown test", options: options{pattern: "d"}, want: "no test matches"},
		{name: "damaged record", before: "echo a passed >>" + recordPath, options: status, want: "invalid line"},
	} {
		if out, err := exec.Command("bash", "-c", step.before).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", step.name, err, out)
		}
		var out strings.Builder
		err := qualify(t.Context(), &out, tests, step.options)
		if err != nil {
			out.WriteString(err.Error())
		}
		if (err == nil) != step.ok || !strings.Contains(out.String(), step.want) {
			t.Fatalf("%s: error %v, want success %v and %q in:\n%s", step.name, err, step.ok, step.want, &out)
		}
	}
}

func TestSuite(t *testing.T) {
	t.Chdir("../..")
	if _, err := os.Stat(".git"); err != nil {
		t.Skip("requires a git repository")
	}
	tests, err := suite()
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"e2e/TestOutages", "race/internal/rpc", "fuzz/internal/backup/repo/FuzzHostileIndex"} {
		if !slices.ContainsFunc(tests, func(t test) bool { return t.name == name }) {
			t.Errorf("the suite lacks %s", name)
		}
	}
}
