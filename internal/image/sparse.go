package image

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// blockSize is the granularity of holes, in bytes.
const blockSize = 4096

// chunkSize is the maximum size of one read, write or message, in bytes.
const chunkSize = 1 << 20

var zeros [chunkSize]byte

// sparseWriter writes sequentially to an empty file and leaves holes for all-zero blocks.
type sparseWriter struct {
	f   *os.File
	off int64
}

func (w *sparseWriter) Write(p []byte) (int, error) {
	done := 0
	for done < len(p) {
		n := min(len(p)-done, blockSize-int(w.off%blockSize))
		part := p[done : done+n]
		if !bytes.Equal(part, zeros[:n]) {
			if _, err := w.f.WriteAt(part, w.off); err != nil {
				return done, err
			}
		}
		w.off += int64(n)
		done += n
	}
	return done, nil
}

// finish sets the file's final length. This is needed because a hole at the end of the data does
// not extend the file.
func (w *sparseWriter) finish() error { return w.f.Truncate(w.off) }

// WriteSparse copies a raw disk into an empty file, leaving holes for zero blocks.
func WriteSparse(ctx context.Context, to *os.File, from io.Reader) error {
	out := &sparseWriter{f: to}
	if _, err := copyWith(ctx, out, from, MaxSize); err != nil {
		return err
	}
	return out.finish()
}

// eachExtent calls do for each data extent of the file, in order.
func eachExtent(f *os.File, size int64, do func(off, n int64) error) error {
	for off := int64(0); off < size; {
		data, err := f.Seek(off, unix.SEEK_DATA)
		if errors.Is(err, syscall.ENXIO) {
			return nil // only a hole remains
		}
		if err != nil {
			return fmt.Errorf("seek to data in %s: %w", f.Name(), err)
		}
		hole, err := f.Seek(data, unix.SEEK_HOLE)
		if err != nil {
			return fmt.Errorf("seek to hole in %s: %w", f.Name(), err)
		}
		hole = min(hole, size)
		if data < hole {
			if err := do(data, hole-data); err != nil {
				return err
			}
		}
		off = hole
	}
	return nil
}

// sumFile returns the hex SHA-256 digest of the whole file without reading its holes.
func sumFile(ctx context.Context, f *os.File, size int64, progress func(done int64)) (string, error) {
	h := sha256.New()
	buf := make([]byte, chunkSize)
	at := int64(0)
	skip := func(to int64) error {
		for at < to && ctx.Err() == nil {
			n := min(to-at, chunkSize)
			h.Write(zeros[:n])
			at += n
			progress(at)
		}
		return ctx.Err()
	}
	err := eachExtent(f, size, func(off, n int64) error {
		if err := skip(off); err != nil {
			return err
		}
		for at < off+n {
			part := buf[:min(off+n-at, chunkSize)]
			if _, err := f.ReadAt(part, at); err != nil {
				return fmt.Errorf("read %s: %w", f.Name(), err)
			}
			h.Write(part)
			at += int64(len(part))
			progress(at)
			if err := ctx.Err(); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		err = skip(size)
	}
	if err != nil {
		return "", err
	}
	return hex.EncodeToString(h.Sum(nil)), nil
}

// sendFile calls send for the non-zero parts of the file, in chunks of at most chunkSize bytes.
// data is valid only during the call.
func sendFile(ctx context.Context, f *os.File, size int64, send func(off int64, data []byte) error) error {
	buf := make([]byte, chunkSize)
	return eachExtent(f, size, func(off, n int64) error {
		for end := off + n; off < end; {
			part := buf[:min(end-off, chunkSize)]
			if _, err := f.ReadAt(part, off); err != nil && !errors.Is(err, io.EOF) {
				return fmt.Errorf("read %s: %w", f.Name(), err)
			}
			if !bytes.Equal(part, zeros[:len(part)]) {
				if err := send(off, part); err != nil {
					return err
				}
			}
			off += int64(len(part))
			if err := ctx.Err(); err != nil {
				return err
			}
		}
		return nil
	})
}
