package sandbox

import (
	"os"
	"path/filepath"
	"testing"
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
