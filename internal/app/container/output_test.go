package container

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/host/logfile"
)

// Lines that could not be written are counted, and the gap is marked in the log.
func TestLostLines(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "log")
	if err := os.WriteFile(dir, nil, 0o600); err != nil { // a file at this path prevents the log directory from being created
		t.Fatal(err)
	}
	o := newOutput(dir)
	o.read(strings.NewReader("a\nb\n"), Stdout)
	if err := os.Remove(dir); err != nil {
		t.Fatal(err)
	}
	o.read(strings.NewReader("c\n"+strings.Repeat("x", maxLineBytes+1)), Stderr)
	o.close()
	var got []string
	err := logfile.Read(t.Context(), dir, logfile.Query{}, func(text string) error {
		l := parseLine(text)
		if time.Since(l.Time) > time.Minute {
			t.Errorf("line %q has timestamp %v, want a recent one", l.Text, l.Time)
		}
		got = append(got, string(l.Stream)+" "+l.Text)
		return nil
	})
	want := []string{"shim 2 lines dropped: the log could not be written", "err c", "err+ " + strings.Repeat("x", maxLineBytes), "err x"}
	if err != nil || strings.Join(got, "\n") != strings.Join(want, "\n") {
		t.Errorf("%v, got %.200q", err, got)
	}
}

func TestParseLine(t *testing.T) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 6000, time.UTC)
	for text, want := range map[string]Line{
		"time=2026-01-02T03:04:05.000006Z out a b ": {at, Stdout, "a b "}, "time=2026-01-02T03:04:05.000006Z err ": {at, Stderr, ""},
		"": {Stream: Shim}, "time=x out a": {Stream: Shim, Text: "time=x out a"}, "half a line": {Stream: Shim, Text: "half a line"},
	} {
		if got := parseLine(text); got != want {
			t.Errorf("%q: got %+v", text, got)
		}
	}
}
