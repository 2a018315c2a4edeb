package image

import (
	"context"
	"fmt"
	"io"
	"os"
)

// Spool is a temporary file for data in transit. It is deleted when closed. Writes fail with
// ErrNoSpace once the space available to images is exhausted.
type Spool struct {
	file *os.File
	to   io.Writer
}

func (s *Spool) Read(p []byte) (int, error)                { return s.file.Read(p) }
func (s *Spool) Write(p []byte) (int, error)               { return s.to.Write(p) }
func (s *Spool) Seek(off int64, whence int) (int64, error) { return s.file.Seek(off, whence) }

// Close closes the file and frees its space.
func (s *Spool) Close() error { return s.file.Close() }

// Spool creates a Spool. The caller must close it.
func (s *Store) Spool() (*Spool, error) {
	f, err := s.temp()
	if err != nil {
		return nil, err
	}
	// Unlink the file so that a crash leaves nothing behind.
	if err := os.Remove(f.Name()); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("create spool file: %w", err)
	}
	return &Spool{file: f, to: s.limitToFreeSpace(f)}, nil
}

// QCOW2 calls fill to write a disk into an empty raw file of the given size, and returns the disk
// converted to qcow2. The returned file is deleted when the caller closes it.
func (s *Store) QCOW2(ctx context.Context, size int64, fill func(*os.File) error, progress func(Progress)) (*os.File, error) {
	raw, err := s.temp()
	if err != nil {
		return nil, err
	}
	defer discard(raw)
	if err := raw.Truncate(size); err != nil {
		return nil, fmt.Errorf("create raw file: %w", s.wrapNoSpace(err))
	}
	if err := fill(raw); err != nil {
		return nil, s.wrapNoSpace(err)
	}
	out, err := s.temp()
	if err != nil {
		return nil, err
	}
	defer os.Remove(out.Name())
	if err := s.convert(ctx, []string{"convert", "-p", "-f", "raw", "-O", "qcow2"}, inputFile(raw), outputFile(out),
		size, progress); err != nil {
		_ = out.Close()
		return nil, err
	}
	return out, nil
}
