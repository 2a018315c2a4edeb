package helpers

import (
	"os"
	"os/exec"
	"slices"
	"testing"
)

// A helper is installed as an executable, and is replaced when the embedded copy changes.
func TestCommand(t *testing.T) {
	dir := t.TempDir()
	for _, word := range []string{"one", "one", "two"} {
		line, err := command(dir, "shim", []byte("#!/bin/sh\necho "+word))
		if err != nil {
			t.Fatal(err)
		}
		if out, err := exec.Command(line[0], line[1:]...).Output(); err != nil || string(out) != word+"\n" {
			t.Errorf("%q, %v, want %s", out, err, word)
		}
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if line, err := command(dir, "setup", nil); err != nil || !slices.Equal(line, []string{self, "setup"}) {
		t.Errorf("command without an embedded helper = %q, %v", line, err)
	}
}
