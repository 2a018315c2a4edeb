package qemu

import (
	"net"
	"path/filepath"
	"testing"
)

func TestRepliesOfAMigrationAreLimited(t *testing.T) {
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(t.TempDir(), "s")})
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	source, err := net.DialUnix("unix", nil, listener.Addr().(*net.UnixAddr))
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	limited := &replyLimiter{UnixConn: source}
	if _, err := limited.Write(make([]byte, maxReplyBytes)); err != nil {
		t.Errorf("replies up to the limit: %v", err)
	}
	if _, err := limited.Write([]byte{0}); err == nil {
		t.Error("QEMU got a reply beyond the limit")
	}
}
