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
)

// lookAgain is how often a followed file is looked at.
const lookAgain = 100 * time.Millisecond

// maxLine is where a line that does not end is cut, in bytes.
const maxLine = 64 << 10

// Query says what is read.
type Query struct {
	// Lines is how many of the last ones; 0: all.
	Lines int
	// Since leaves out what was logged before; zero: nothing.
	Since time.Time
	// Follow goes on with what is logged from now on, until the context ends.
	Follow bool
	// After leaves out the lines up to this position.
	After Cursor
}

// Read hands over the lines of the files in a directory, the oldest first, without
// their newlines. No file is no line. A context that ends while it follows is no
// error.
func Read(ctx context.Context, dir string, q Query, send func(line string) error) error {
	return ReadWithCursors(ctx, dir, q, func(Cursor) error { return nil }, func(text string, _ Cursor) error { return send(text) })
}

// ReadWithCursors is like Read, and also passes cursors for Query.After: to begun the position
// before the first line, and to send the position behind each line.
func ReadWithCursors(ctx context.Context, dir string, q Query, begun func(Cursor) error, send func(string, Cursor) error) error {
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
	if err := begun(start); err != nil {
		return err
	}
	for {
		for _, l := range lines {
			if err := send(l.text, l.end); err != nil {
				return err
			}
		}
		if !q.Follow {
			return nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(lookAgain):
		}
		if lines, err = t.read(); err != nil {
			return err
		}
	}
}

// since leaves out what was logged before a time. A line without one, as a crash
// writes them, belongs to the line before it.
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

// timeOf is the time that a line begins with, as slog's text has it.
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

// tail reads a file that grows, and goes on with the next one when its turn is over.
type tail struct {
	path string
	f    *os.File
	rest []byte // a line that has not ended yet
	// end is the position behind the last byte that was read.
	end Cursor
}

func (t *tail) close() {
	if t.f != nil {
		_ = t.f.Close()
		t.f = nil
	}
}

// read is what has come since the last time.
func (t *tail) read() ([]line, error) {
	var lines []line
	for {
		if t.f == nil {
			f, err := os.Open(t.path)
			if errors.Is(err, fs.ErrNotExist) {
				return lines, nil
			}
			if err != nil {
				return nil, fmt.Errorf("read the log: %w", err)
			}
			t.f = f
			var about syscall.Stat_t
			if err := syscall.Fstat(int(f.Fd()), &about); err != nil {
				return nil, fmt.Errorf("read the log: %w", err)
			}
			t.end = Cursor{inode: about.Ino}
		}
		over := t.isOver() // before it is read: what is written meanwhile is read, too
		data, err := io.ReadAll(t.f)
		if err != nil {
			return nil, fmt.Errorf("read the log: %w", err)
		}
		lines = append(lines, t.split(data)...)
		if !over {
			return lines, nil
		}
		t.close()
	}
}

// isOver reports whether another file is written to now.
func (t *tail) isOver() bool {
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
