package serial

import (
	"bytes"
	"log/slog"
	"os"
	"testing"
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
