package image

import (
	"fmt"
	"io"
)

// spaceCheckInterval is the number of bytes written between free space checks.
const spaceCheckInterval = 16 << 20

// newSpaceCheck returns a function to call before each write of n bytes. The function fails once
// the space available to images (Options.Free) is exhausted, even if the file system itself is not
// full.
func (s *Store) newSpaceCheck() func(n int) error {
	unchecked := spaceCheckInterval
	return func(n int) error {
		if unchecked += n; unchecked < spaceCheckInterval {
			return nil
		}
		unchecked = 0
		free, _, err := s.free(s.dir)
		if err == nil && free == 0 {
			err = s.noSpace()
		}
		return err
	}
}

func (s *Store) noSpace() error {
	return fmt.Errorf("%w in %s: free up space or import on another server", ErrNoSpace, s.dir)
}

// limitToFreeSpace wraps w so that writes fail once the space available to images is exhausted.
func (s *Store) limitToFreeSpace(w io.Writer) io.Writer {
	return spaceCheckWriter{w, s.newSpaceCheck()}
}

type spaceCheckWriter struct {
	to    io.Writer
	check func(n int) error
}

func (w spaceCheckWriter) Write(p []byte) (int, error) {
	if err := w.check(len(p)); err != nil {
		return 0, err
	}
	return w.to.Write(p)
}
