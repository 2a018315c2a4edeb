package splice

import (
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"
)

func connect(t *testing.T) (near, far net.Conn) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if far, err = net.Dial("tcp", ln.Addr().String()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = far.Close() })
	if near, err = ln.Accept(); err != nil {
		t.Fatal(err)
	}
	return near, far
}

// Linux reports a reset to only one of a blocked read and a blocked write. The other one may be the first to return.
func TestAbortedUploadDoesNotLookComplete(t *testing.T) {
	for range 50 {
		a, client := connect(t)
		b, server := connect(t)
		var joined sync.WaitGroup
		joined.Go(func() { Join(t.Context(), a, b) })
		_ = server.SetWriteDeadline(time.Now().Add(20 * time.Millisecond))
		_, _ = server.Write(make([]byte, 16<<20)) // The client does not read, so this blocks the write to it.
		Reset(client)
		if _, err := io.ReadAll(server); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("the server got %v, want a reset", err)
		}
		_ = server.Close()
		joined.Wait()
	}
}
