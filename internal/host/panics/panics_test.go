package panics

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func outOfRange() error { return []error{}[len(os.Args)] }

func TestCatch(t *testing.T) {
	if err := Catch(func() error { return io.EOF }); err != io.EOF {
		t.Errorf("Catch returned %v, want the function's error", err)
	}
	g := NewGroup()
	g.Go(outOfRange)
	for _, err := range []error{Catch(outOfRange), g.Wait()} {
		if !errors.Is(err, ErrPanic) || !strings.Contains(err.Error(), "in panics.outOfRange: ") {
			t.Errorf("got %v, want a panic that names its function", err)
		}
	}
}

func TestCriticalPanicCrashes(t *testing.T) {
	const child = "ARGON_TEST_CRITICAL_PANIC"
	if os.Getenv(child) != "" {
		critical = []string{"host/panics"}
		defer func() { _ = recover() }() // An HTTP server does the same.
		_ = Catch(outOfRange)
		return
	}
	cmd := exec.Command(os.Args[0], "-test.run", "^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), child+"=1")
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "panics.outOfRange") {
		t.Errorf("the process ended with %v, want a crash that shows the original stack:\n%s", err, out)
	}
}

// A critical package that is moved would silently lose its protection.
func TestCriticalPackagesExist(t *testing.T) {
	for _, pkg := range critical {
		if files, _ := filepath.Glob(filepath.Join("../..", pkg, "*.go")); len(files) == 0 {
			t.Errorf("package %s does not exist", pkg)
		}
	}
}
