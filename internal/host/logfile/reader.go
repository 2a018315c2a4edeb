package logfile

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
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
//
// It holds only one line in memory, because send may wait for a slow client.
func ReadWithCursors(ctx context.Context, dir string, q Query, onStart func(Cursor) error, send func(string, Cursor) error) error {
	old, now := &file{path: filepath.Join(dir, previous)}, &file{path: filepath.Join(dir, current)}
	defer old.close()
	defer now.close()
	if err := errors.Join(old.open(), now.open()); err != nil {
		return err
	}
	skip, total, err := q.count(old, now)
	if err != nil {
		return err
	}
	old.seek(0)
	now.seek(0)
	var start Cursor
	if err := scan(skip, func(_ string, end Cursor) error { start = end; return nil }, old, now); err != nil {
		return err
	}
	if err := onStart(start); err != nil {
		return err
	}
	if err := scan(total-skip, send, old, now); err != nil {
		return err
	}
	old.close()
	for q.Follow && backoff.Sleep(ctx, pollInterval) == nil {
		if err := now.follow(send); err != nil {
			return err
		}
	}
	return nil
}

// count returns the number of lines before those that q selects, and the number of all lines. If a rotation has deleted the file
// of q.After, that cursor skips nothing. A line without a timestamp, such as crash output, belongs to the preceding line.
func (q Query) count(files ...*file) (skip, total int, err error) {
	tooOld := !q.Since.IsZero()
	err = scan(math.MaxInt, func(text string, end Cursor) error {
		total++
		if end == q.After {
			skip, tooOld = total, !q.Since.IsZero()
		} else if tooOld {
			at, ok := timeOf(text)
			if tooOld = !ok || at.Before(q.Since); tooOld {
				skip = total
			}
		}
		return nil
	}, files...)
	if q.Lines > 0 {
		skip = max(skip, total-q.Lines)
	}
	return skip, total, err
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

// scan passes on up to n further lines of the files.
func scan(n int, send func(string, Cursor) error, files ...*file) error {
	for _, f := range files {
		for ; n > 0; n-- {
			text, err := f.next()
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil {
				return fmt.Errorf("read log: %w", err)
			}
			if err := send(text, f.end); err != nil {
				return err
			}
		}
	}
	return nil
}

// file reads a log file, which may be missing or still grow.
type file struct {
	path string
	// f is nil while the file is not open.
	f      *os.File
	buffer *bufio.Reader
	// end is the position after the last line that was read.
	end Cursor
}

func (f *file) open() error {
	opened, err := os.Open(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read log: %w", err)
	}
	f.f, f.buffer = opened, bufio.NewReaderSize(nil, maxLine)
	var about syscall.Stat_t
	if err := syscall.Fstat(int(opened.Fd()), &about); err != nil {
		return fmt.Errorf("read log: %w", err)
	}
	f.end.inode = about.Ino
	f.seek(0)
	return nil
}

func (f *file) close() {
	if f.f != nil {
		_ = f.f.Close()
		f.f, f.buffer = nil, nil
	}
}

func (f *file) seek(offset int64) {
	if f.f != nil {
		f.end.offset = offset
		f.buffer.Reset(io.NewSectionReader(f.f, offset, math.MaxInt64-offset))
	}
}

// next returns the next complete line without its newline, or io.EOF if there is none yet.
func (f *file) next() (string, error) {
	if f.f == nil {
		return "", io.EOF
	}
	text, err := f.buffer.ReadSlice('\n')
	if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
		f.seek(f.end.offset) // The line may be completed later.
		return "", err
	}
	f.end.offset += int64(len(text))
	return strings.TrimSuffix(string(text), "\n"), nil
}

// follow passes on the new lines, and switches to the new file after a rotation.
func (f *file) follow(send func(string, Cursor) error) error {
	for {
		if f.f == nil {
			if err := f.open(); err != nil || f.f == nil {
				return err
			}
		}
		rotated := f.isRotated() // Check before reading so that writes just before the rotation are not lost.
		if err := scan(math.MaxInt, send, f); err != nil || !rotated {
			return err
		}
		f.close()
	}
}

// isRotated reports whether the open file is no longer the one at its path.
func (f *file) isRotated() bool {
	ours, err := f.f.Stat()
	if err != nil {
		return false
	}
	now, err := os.Stat(f.path)
	return errors.Is(err, fs.ErrNotExist) || err == nil && !os.SameFile(ours, now)
}
