package sandbox

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

func TestSandbox(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	t.Setenv("SECRET", "secret")
	dir := t.TempDir()
	file := func(name string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(name), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	s := New()
	in, err := s.Input(file("in"))
	if err != nil {
		t.Fatal(err)
	}
	out, err := s.Output(file("out"))
	if err != nil {
		t.Fatal(err)
	}
	network, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		t.Fatal(err)
	}
	for script, want := range map[string]bool{
		"cat " + in + " >" + out:                                   true,
		"echo x >" + in:                                            false,
		"chmod u+s " + out:                                         false,
		"cat " + file("key"):                                       false,
		`test "$(id -u)" = 0`:                                      false,
		`test -n "$SECRET"`:                                        false,
		"grep -q 'NoNewPrivs:.1' /proc/self/status":                true,
		"ulimit -d unlimited":                                      false,
		"grep -qx 1000 /proc/self/oom_score_adj":                   true,
		`test "$(readlink /proc/self/ns/net)" = '` + network + "'": false,
	} {
		if text, err := s.Command(t.Context(), "sh", "-c", script).CombinedOutput(); (err == nil) != want {
			t.Errorf("%s: %v, want success=%v: %s", script, err, want, text)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(filepath.Join(dir, "out")); err != nil || info.Mode() != 0o600 || info.Size() != int64(len("in")) {
		t.Errorf("the output after Close: %+v, %v", info, err)
	}
}

func TestLimitMemory(t *testing.T) {
	if os.Getenv("LIMITED") == "" { // The limit cannot be raised again, so it needs a process of its own.
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "LIMITED=1")
		if output, err := child.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, output)
		}
		return
	}
	const limit uint64 = 1 << 50 // The race detector maps terabytes.
	if err := errors.Join(LimitMemory(limit), LimitMemory(2*limit)); err != nil {
		t.Fatal(err)
	}
	var got unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_DATA, &got); err != nil || got.Max != limit {
		t.Errorf("the limit is %d, want %d: %v", got.Max, limit, err)
	}
	if score, err := os.ReadFile("/proc/self/oom_score_adj"); string(score) != "1000\n" {
		t.Errorf("the OOM score is %q: %v", score, err)
	}
}
