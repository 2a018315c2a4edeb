package main

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestRun(t *testing.T) {
	const pkg = modulePrefix + "internal/x"
	pass := event{Action: "pass", Package: pkg, Test: "TestA"}
	skip := event{Action: "skip", Package: pkg, Test: "TestB"}
	output := func(test, text string) event {
		return event{Action: "output", Package: pkg, Test: test, Output: text + "\n"}
	}
	for _, tt := range []struct {
		name     string
		events   []event
		skipList string
		strict   bool
		wantErr  string
		wantOut  string
	}{
		{name: "pass", events: []event{pass}, wantOut: "1 passed, 0 failed, 0 skipped"},
		{name: "no tests", wantErr: "no test ran"},
		{
			name:    "failure prints the output",
			events:  []event{pass, output("TestB", "got 1, want 2"), {Action: "fail", Package: pkg, Test: "TestB"}},
			wantErr: "tests failed", wantOut: "failed: internal/x TestB\n    got 1, want 2",
		},
		{
			name:    "timeout prints the running test",
			events:  []event{pass, output("TestB", "panic: test timed out"), {Action: "fail", Package: pkg}},
			wantErr: "tests failed", wantOut: "failed: internal/x TestB\n    panic: test timed out",
		},
		{
			name:    "timeout names a silent test",
			events:  []event{pass, {Action: "run", Package: pkg, Test: "TestB"}, {Action: "fail", Package: pkg}},
			wantErr: "tests failed", wantOut: "failed: internal/x TestB",
		},
		{
			name:    "timeout after a parallel test has passed prints the dump",
			events:  []event{output("TestA", "panic: test timed out after 20m0s"), pass, {Action: "fail", Package: pkg}},
			wantErr: "tests failed", wantOut: "panic: test timed out after 20m0s",
		},
		{
			name: "a race in an example prints the race",
			events: []event{
				pass, output("ExampleB", "WARNING: DATA RACE"), output("ExampleB", "Read at 0x1"),
				{Action: "pass", Package: pkg, Test: "ExampleB"},
				{Action: "fail", Package: pkg},
			},
			wantErr: "tests failed", wantOut: "failed: internal/x ExampleB\n    WARNING: DATA RACE\n    Read at 0x1",
		},
		{
			name:    "build failure",
			events:  []event{pass, {Action: "build-output", Output: "undefined: y\n"}, {Action: "fail", Package: pkg}},
			wantErr: "tests failed", wantOut: "undefined: y",
		},
		{name: "skip shows its reason", events: []event{pass, output("TestB", "needs root"), skip}, wantOut: "skipped: internal/x TestB\n    needs root"},
		{name: "strict rejects a skip", events: []event{pass, skip}, strict: true, wantErr: "tests failed", wantOut: "not listed"},
		{name: "strict accepts a listed skip", events: []event{pass, skip}, strict: true, skipList: "internal/x TestB needs KVM", wantOut: "1 skipped"},
		{name: "strict accepts a package without tests", events: []event{pass, {Action: "skip", Package: pkg}}, strict: true, wantOut: "0 skipped"},
		{name: "a listed skip needs a reason", events: []event{pass}, skipList: "internal/x TestB", wantErr: "want PACKAGE TEST REASON"},
		{name: "the checked-in list is valid", events: []event{pass}, skipList: allowedSkips},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var in, out strings.Builder
			for _, e := range tt.events {
				if err := json.NewEncoder(&in).Encode(e); err != nil {
					t.Fatal(err)
				}
			}
			err := run(strings.NewReader(in.String()), &out, tt.skipList, tt.strict)
			if (err == nil) != (tt.wantErr == "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
				t.Errorf("error = %v, want %q", err, tt.wantErr)
			}
			if !strings.Contains(out.String(), tt.wantOut) {
				t.Errorf("output lacks %q:\n%s", tt.wantOut, &out)
			}
		})
	}
}
