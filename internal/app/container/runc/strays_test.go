package runc

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
)

// The stub runc fails and leaves child processes behind. The real runc does so in about 1% of the
// execs that are interrupted by the container's exit.
func TestFailedExecLeavesNoChild(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "runc"), []byte("#!/bin/sh\nsleep 60 &\ntrue &\nexit 1\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	own := exec.Command("sleep", "60")
	if err := errors.Join(unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0), own.Start()); err != nil {
		t.Fatal(err)
	}
	if _, _, err := new(Runner).Exec(&specs.Process{}, [3]*os.File{}); err == nil {
		t.Error("Exec succeeded, want an error")
	}
	if err := own.Process.Kill(); err != nil {
		t.Errorf("pre-existing child was reaped: %v", err)
	}
	_ = own.Wait()
	if _, err := unix.Wait4(-1, nil, unix.WNOHANG, nil); !errors.Is(err, unix.ECHILD) {
		t.Errorf("children remain: wait4 returned %v, want ECHILD", err)
	}
}
