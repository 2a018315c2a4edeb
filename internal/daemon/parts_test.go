package daemon

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestPortInUse(t *testing.T) {
	ln, err := listenTCP(t.Context(), "api", "127.0.0.1", 0)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	port := ln.Addr().(*net.TCPAddr).Port
	_, err = listenTCP(t.Context(), "api", "127.0.0.1", port)
	if err == nil || !strings.Contains(err.Error(), "in use") || !strings.Contains(err.Error(), "--api-port") {
		t.Errorf("got %v", err)
	}
	// TEST-NET-1 (RFC 5737) is never a local address.
	if _, err = listenTCP(t.Context(), "api", "192.0.2.1", port); err == nil || !strings.Contains(err.Error(), "--address") {
		t.Errorf("got %v", err)
	}
}

func TestSocketIsPrivateAndReplaced(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a.sock")
	if err := os.WriteFile(path, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	ln, err := listenUnix(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	st, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	if st.Mode() != os.ModeSocket|0o600 {
		t.Errorf("mode %v", st.Mode())
	}
}

func TestDirectory(t *testing.T) {
	dir := t.TempDir()
	p := paths{dir: dir, runDir: filepath.Join(dir, "run")}
	if err := p.create(); err != nil {
		t.Fatal(err)
	}
	lock, err := p.lock()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := p.lock(); err == nil || !strings.Contains(err.Error(), "another server") {
		t.Errorf("second lock: %v", err)
	}
	if err := lock.Close(); err != nil {
		t.Fatal(err)
	}
	again, err := p.lock()
	if err != nil {
		t.Errorf("lock after release: %v", err)
	}
	_ = again.Close()

	long := paths{dir: dir, runDir: filepath.Join(dir, strings.Repeat("x", 100))}
	if err := long.create(); err == nil || !strings.Contains(err.Error(), "too long") {
		t.Errorf("long directory: %v", err)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
