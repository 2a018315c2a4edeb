package image

import (
	"bytes"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// serveNBD serves an empty disk with qemu-nbd on a socket that only this user can reach.
func serveNBD(t *testing.T, size int) (uri string) {
	t.Helper()
	dir := t.TempDir()
	socket, disk := filepath.Join(dir, "socket"), filepath.Join(dir, "disk")
	if err := os.WriteFile(disk, make([]byte, size), 0o600); err != nil {
		t.Fatal(err)
	}
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	f, err := ln.File()
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `LISTEN_PID=$$ LISTEN_FDS=1 exec qemu-nbd --persistent -f raw -x vol "$0"`, disk)
	cmd.ExtraFiles = []*os.File{f}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	return "nbd+unix:///vol?socket=" + socket
}

// The sandboxed qemu-img writes and reads volumes through inherited connections.
func TestVolumeRoundTrip(t *testing.T) {
	s, disk := newStore(t), rawDisk(2*mib)
	uri := serveNBD(t, len(disk))
	g, err := s.Receive(t.Context(), Request{Data: bytes.NewReader(toQCOW2(t, disk))}, ignore)
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	if err := g.WriteDisk(t.Context(), 0, uri, ignore); err != nil {
		t.Fatal(err)
	}
	for _, format := range []Format{QCOW2, OVA} {
		p, err := s.Pack(t.Context(), format, Description{Name: "web"}, []Source{{URI: uri, Size: 2 * mib}}, ignore)
		if err != nil {
			t.Fatal(err)
		}
		var file bytes.Buffer
		_, err = p.WriteTo(&file)
		if p.Close(); err != nil {
			t.Fatal(err)
		}
		if got, err := s.Import(t.Context(), "A", Request{Data: &file}, ignore); err != nil || got.SHA256 != sum(disk) {
			t.Errorf("%s: %+v, %v", format, got, err)
		}
	}
}
