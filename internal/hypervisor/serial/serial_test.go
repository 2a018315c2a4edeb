package serial

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestConsoleLogTruncation(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(LogPath(dir), bytes.Repeat([]byte("old\n"), 100), 0o600); err != nil {
		t.Fatal(err)
	}
	c := New(dir, nil, slog.New(slog.DiscardHandler))
	line := append(bytes.Repeat([]byte("x"), 1023), '\n')
	for range 2 * logSize / len(line) {
		c.publish(line)
	}
	st, err := os.Stat(LogPath(dir))
	if err != nil {
		t.Fatal(err)
	}
	if st.Size() != historySize {
		t.Errorf("unexpected log size of %d bytes", st.Size())
	}
	if again := New(dir, nil, c.log); !bytes.Equal(again.history, c.history) {
		t.Error("history changed after a restart")
	}
}

func TestOutputIsThrottled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guest, port := net.Pipe()
		dir := t.TempDir()
		if err := os.WriteFile(LogPath(dir), nil, 0o600); err != nil {
			t.Fatal(err)
		}
		c := New(dir, func(context.Context, string) (Port, error) { return port, nil }, slog.New(slog.DiscardHandler))
		go c.readOnce(t.Context(), nil)
		start := time.Now()
		if _, err := guest.Write(make([]byte, 4*outputRate)); err != nil || time.Since(start) < 2*time.Second {
			t.Errorf("the output for 4 s was read in %v: %v", time.Since(start), err)
		}
	})
}
