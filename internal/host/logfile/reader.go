package logfile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// pollInterval is how often a log file is checked for new data when Query.Follow is set.
const pollInterval = 100 * time.Millisecond

// maxLine is the length in bytes at which an overlong line is split.
const maxLine = 64 << 10

// Query selects the lines to read.
type Query struct {
	// Lines limits the result to the last n lines. Zero means all lines.
	Lines int
	// Since skips lines logged before this time. The zero value skips nothing.
	Since time.Time
	// Follow streams new lines until the context is done.
	Follow bool
	// After skips the lines up to this position.
	After Cursor
}

// Read calls send for each line of the log in dir, oldest first and without the newline. Missing
// files are treated as empty. Read returns nil if ctx is done while following.
func Read(ctx context.Context, dir string, q Query, send func(line string) error) error {
	return ReadWithCursors(ctx, dir, q, func(Cursor) error { return nil }, func(text string, _ Cursor) error { return send(text) })
}

// ReadWithCursors is like Read, but also provides cursors for Query.After. The onStart callback
// receives the position before the first line. The send callback receives each line and the
// position after that line.
func ReadWithCursors(ctx context.Context, dir string, q Query, onStart func(Cursor) error, send func(string, Cursor) error) error {
	old, err := readLines(filepath.Join(dir, previous))
	if err != nil {
		return err
	}
	t := &tail{path: filepath.Join(dir, current)}
	defer t.close()
	now, err := t.read()
	if err != nil {
		return err
	}
	all := append(old, now...)
	lines := since(after(all, q.After), q.Since)
	if q.Lines > 0 {
		lines = lines[max(0, len(lines)-q.Lines):]
	}
	var start Cursor
	if skipped := len(all) - len(lines); skipped > 0 {
		start = all[skipped-1].end
	}
	if err := onStart(start); err != nil {
		return err
	}
	for {
		for _, l := range lines {
			if err := send(l.text, l.end); err != nil {
				return err
			}
		}
		if !q.Follow || backoff.Sleep(ctx, pollInterval) != nil {
			return nil
		}
		if lines, err = t.read(); err != nil {
			return err
		}
	}
}

// since drops the lines that were logged before the given time. A line without a timestamp, such as
// crash output, is treated as part of the preceding line.
func since(lines []line, from time.Time) []line {
	if from.IsZero() {
		return lines
	}
	for i, l := range lines {
		if at, ok := timeOf(l.text); ok && !at.Before(from) {
			return lines[i:]
		}
	}
	return nil
}

// timeOf parses the timestamp at the start of a line in slog's text format.
func timeOf(text string) (time.Time, bool) {
	rest, ok := strings.CutPrefix(text, "time=")
	if !ok {
		return time.Time{}, false
	}
	word, _, _ := strings.Cut(rest, " ")
	at, err := time.Parse(time.RFC3339Nano, word)
	return at, err == nil
}

func readLines(path string) ([]line, error) {
	t := &tail{path: path}
	defer t.close()
	return t.read()
}

// tail reads a growing file and switches to the new file after a rotation.
type tail struct {
	path string
	f    *os.File
	rest []byte // incomplete last line
	// end is the position after the last byte read.
	end Cursor
}

func (t *tail) close() {
	if t.f != nil {
		_ = t.f.Close()
		t.f = nil
	}
}

// read returns the lines appended since the previous call.
func (t *tail) read() ([]line, error) {
	var lines []line
	for {
		if t.f == nil {
			f, err := os.Open(t.path)
			if errors.Is(err, fs.ErrNotExist) {
				return lines, nil
			}
			if err != nil {
				return nil, fmt.Errorf("read log: %w", err)
			}
			t.f = f
			var about syscall.Stat_t
			if err := syscall.Fstat(int(f.Fd()), &about); err != nil {
				return nil, fmt.Errorf("read log: %w", err)
			}
			t.end = Cursor{inode: about.Ino}
		}
		rotated := t.isRotated() // Check before reading so that writes just before the rotation are not lost.
		data, err := io.ReadAll(t.f)
		if err != nil {
			return nil, fmt.Errorf("read log: %w", err)
		}
		lines = append(lines, t.split(data)...)
		if !rotated {
			return lines, nil
		}
		t.close()
	}
}

// isRotated reports whether the open file is no longer the current log file.
func (t *tail) isRotated() bool {
	ours, err := t.f.Stat()
	if err != nil {
		return false
	}
	now, err := os.Stat(t.path)
	return errors.Is(err, fs.ErrNotExist) || err == nil && !os.SameFile(ours, now)
}

func (t *tail) split(data []byte) []line {
	var lines []line
	t.rest = append(t.rest, data...)
	t.end.offset += int64(len(data))
	for {
		text, rest, ends := bytes.Cut(t.rest, []byte("\n"))
		if !ends && len(t.rest) < maxLine {
			return lines
		}
		if len(text) > maxLine {
			text, rest = t.rest[:maxLine], t.rest[maxLine:]
		}
		lines, t.rest = append(lines, line{string(text), Cursor{t.end.inode, t.end.offset - int64(len(rest))}}), rest
	}
}
