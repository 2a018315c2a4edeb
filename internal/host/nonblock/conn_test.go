package nonblock_test

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/host/nonblock"
)

// pair returns the two ends of a Unix socket, with the near end wrapped in a Conn.
func pair(t *testing.T) (near *nonblock.Conn, far net.Conn) {
	t.Helper()
	ln, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	if far, err = net.Dial("unix", ln.Addr().String()); err != nil {
		t.Fatal(err)
	}
	nc, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = nc.Close(), far.Close() })
	near, ok := nonblock.New(nc).(*nonblock.Conn)
	if !ok {
		t.Fatal("New did not wrap a Unix socket")
	}
	return near, far
}

// randomBuffers returns n random bytes in two forms: split into more buffers than one system call
// accepts, and as a single slice.
func randomBuffers(n int) (cut net.Buffers, whole []byte) {
	r := rand.New(rand.NewPCG(1, 2))
	whole = make([]byte, n)
	for i := range whole {
		whole[i] = byte(r.Uint32())
	}
	for rest := whole; len(rest) > 0; {
		k := min(len(rest), r.IntN(2*n/3000))
		cut = append(cut, rest[:k])
		rest = rest[k:]
	}
	return cut, whole
}

func TestEcho(t *testing.T) {
	near, far := pair(t)
	cut, whole := randomBuffers(3 << 20) // larger than the socket buffer
	echoed := make(chan error, 1)
	go func() {
		_, err := io.CopyN(far, far, int64(len(whole)))
		echoed <- err
	}()
	written := make(chan error, 1)
	go func() {
		n, err := near.WriteAll(cut)
		if n != int64(len(whole)) && err == nil {
			err = io.ErrShortWrite
		}
		written <- err
	}()
	got := make([]byte, len(whole))
	if _, err := io.ReadFull(near, got); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(<-written, <-echoed); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, whole) {
		t.Error("echoed data differs from written data")
	}
}

// TryWrite writes as much as fits and returns the byte count.
func TestTryWrite(t *testing.T) {
	near, far := pair(t)
	cut, whole := randomBuffers(3 << 20)
	n, err := near.TryWrite(cut)
	if err != nil || n == 0 || n == int64(len(whole)) {
		t.Fatalf("wrote %d of %d bytes, %v; want a partial write", n, len(whole), err)
	}
	if more, err := near.TryWrite(cut); more != 0 || err != nil {
		t.Errorf("wrote %d more bytes to a full socket, %v", more, err)
	}
	got := make([]byte, n)
	if _, err := io.ReadFull(far, got); err != nil || !bytes.Equal(got, whole[:n]) {
		t.Errorf("received data differs from written data, %v", err)
	}
}

func TestDeadlineAndClose(t *testing.T) {
	near, far := pair(t)
	if err := near.SetReadDeadline(time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}
	if _, err := near.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("read after deadline: %v", err)
	}
	_ = near.SetReadDeadline(time.Time{})
	_ = far.Close()
	if _, err := near.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("read after peer closed: %v", err)
	}
	if _, err := near.Write([]byte("x")); err == nil {
		t.Error("write to a closed peer succeeded")
	}
	_ = near.Close()
	if _, err := near.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("read after Close: %v", err)
	}
}

func TestNotASocket(t *testing.T) {
	near, far := net.Pipe()
	defer near.Close()
	defer far.Close()
	if nonblock.New(near) != near {
		t.Error("New wrapped an in-memory pipe")
	}
}
