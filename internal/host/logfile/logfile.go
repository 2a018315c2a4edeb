// Package logfile keeps what a server logs in two files that take turns, and reads
// it back.
//
// What lives here: the files, how they are written without ever holding up who logs,
// how they are read and followed. What must not: what is logged (log/slog does that),
// who may read it (internal/rpc).
package logfile

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
)

// Names of the files in their directory.
const (
	current  = "argon.log"
	previous = "argon.log.1"
)

// MaxBytes is how large a file may become before the other's turn comes.
const MaxBytes = 8 << 20

// waiting is how many pieces may wait for the disk. What comes then is dropped:
// whoever logs must not wait.
const waiting = 1024

// Writer writes on another writer, and to the files. It is safe for concurrent use.
type Writer struct {
	out    io.Writer
	dir    string
	max    int64
	pieces chan []byte
	done   sync.WaitGroup
	once   sync.Once
}

// New makes a writer on out and on the files in a directory, which is made when
// there is something to write. Close it.
func New(dir string, out io.Writer) *Writer { return newWriter(dir, out, MaxBytes) }

func newWriter(dir string, out io.Writer, size int64) *Writer {
	w := &Writer{out: out, dir: dir, max: size, pieces: make(chan []byte, waiting)}
	w.done.Go(w.keep)
	return w
}

// Write implements io.Writer. Its error is that of out: a disk that is full, or
// hangs, costs lines in the files and nothing else.
func (w *Writer) Write(p []byte) (int, error) {
	select {
	case w.pieces <- append([]byte(nil), p...):
	default:
	}
	return w.out.Write(p)
}

// Close waits until what was written is in the files. Nothing may be written after.
func (w *Writer) Close() {
	w.once.Do(func() { close(w.pieces) })
	w.done.Wait()
}

// keep writes to the files.
func (w *Writer) keep() {
	files := Files{Dir: w.dir, Max: w.max}
	for p := range w.pieces {
		_, _ = files.Write(p) // tried again with the next piece
	}
	_ = files.Close()
}

// Files are the two files. Their writer waits for the disk, which Writer does for others.
// Not safe for concurrent use.
type Files struct {
	// Dir is theirs; it is made when there is something to write.
	Dir string
	// Max is how large one may become, in bytes.
	Max int64

	f    *os.File
	size int64
}

// Write appends whole lines. After an error it can be called again.
func (w *Files) Write(p []byte) (int, error) {
	if w.f == nil {
		if err := w.open(); err != nil {
			return 0, fmt.Errorf("write the log: %w", err)
		}
	}
	n, err := w.f.Write(p)
	if w.size += int64(n); err != nil || w.size >= w.Max {
		err = errors.Join(err, w.Close())
	}
	return n, err
}

// Close closes the file that is written to.
func (w *Files) Close() error {
	if w.f == nil {
		return nil
	}
	err := w.f.Close()
	w.f = nil
	return err
}

// open opens the current file; one that is full becomes the previous one.
func (w *Files) open() error {
	if err := os.MkdirAll(w.Dir, 0o700); err != nil {
		return err
	}
	path := filepath.Join(w.Dir, current)
	if about, err := os.Stat(path); err == nil && about.Size() >= w.Max {
		_ = os.Rename(path, filepath.Join(w.Dir, previous))
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	about, err := f.Stat()
	if err != nil {
		return errors.Join(err, f.Close())
	}
	w.f, w.size = f, about.Size()
	return nil
}
