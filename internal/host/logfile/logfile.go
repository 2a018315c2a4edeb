// Package logfile stores a server's log in two rotating files and reads it back.
//
// It writes the files without blocking the logger, and can read and follow them. Log content is
// produced by log/slog, and access control is in internal/rpc.
package logfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"sync"
)

// File names within the log directory.
const (
	current  = "argon.log"
	previous = "argon.log.1"
)

// MaxBytes is the size at which a log file is rotated.
const MaxBytes = 8 << 20

// queueLength is the number of writes that can be queued for the disk. Further writes are dropped,
// because logging must never block.
const queueLength = 1024

// Writer copies each write to two destinations: the log files, and the io.Writer that was passed to
// New. It is safe for concurrent use.
type Writer struct {
	out   io.Writer
	dir   string
	max   int64
	queue chan []byte
	done  sync.WaitGroup
	once  sync.Once
}

// New returns a Writer that writes to out and to log files in dir, which is created on the first
// write. The caller must close the Writer.
func New(dir string, out io.Writer) *Writer { return newWriter(dir, out, MaxBytes) }

func newWriter(dir string, out io.Writer, size int64) *Writer {
	w := &Writer{out: out, dir: dir, max: size, queue: make(chan []byte, queueLength)}
	w.done.Go(w.writeLoop)
	return w
}

// Write implements io.Writer and returns the result of writing to out. A full or hung disk only
// causes lines to be dropped from the files.
func (w *Writer) Write(p []byte) (int, error) {
	select {
	case w.queue <- bytes.Clone(p):
	default:
	}
	return w.out.Write(p)
}

// Close waits for queued writes to reach the files. Write must not be called after Close.
func (w *Writer) Close() {
	w.once.Do(func() { close(w.queue) })
	w.done.Wait()
}

// writeLoop drains the queue into the files.
func (w *Writer) writeLoop() {
	files := Files{Dir: w.dir, Max: w.max}
	for p := range w.queue {
		_, _ = files.Write(p) // The next write reopens the file after an error.
	}
	_ = files.Close()
}

// Files writes to the two rotating log files. Unlike Writer, it blocks on the disk. It is not safe
// for concurrent use.
type Files struct {
	// Dir is the log directory. It is created on the first write.
	Dir string
	// Max is the size in bytes at which a file is rotated.
	Max int64

	f    *os.File
	size int64
}

// Write appends p, which must consist of whole lines. It may be called again after an error.
func (w *Files) Write(p []byte) (int, error) {
	if w.f == nil {
		if err := w.open(); err != nil {
			return 0, fmt.Errorf("write log: %w", err)
		}
	}
	n, err := w.f.Write(p)
	if w.size += int64(n); err != nil || w.size >= w.Max {
		err = errors.Join(err, w.Close())
	}
	return n, err
}

// Close closes the current file.
func (w *Files) Close() error {
	if w.f == nil {
		return nil
	}
	err := w.f.Close()
	w.f = nil
	return err
}

// open opens the current file, rotating it first if it is full.
func (w *Files) open() error {
	if err := os.MkdirAll(w.Dir, 0o700); err != nil {
		return err
	}
	path := filepath.Join(w.Dir, current)
	if info, err := os.Stat(path); err == nil && info.Size() >= w.Max {
		_ = os.Rename(path, filepath.Join(w.Dir, previous))
	}
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err != nil {
		return errors.Join(err, f.Close())
	}
	w.f, w.size = f, info.Size()
	return nil
}
