package supervisor

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/fdpass"
)

// fdStore holds open files by name, so that the daemon can inherit them after a restart. It is safe
// for concurrent use.
type fdStore struct {
	mu    sync.Mutex
	files map[string]*os.File
}

// maxStoredFiles limits the store's size, because every daemon inherits each file as a descriptor.
const maxStoredFiles = 4096

// put stores f and takes ownership of it.
func (s *fdStore) put(name string, f *os.File) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	old := s.files[name]
	switch {
	case name == "":
		return errors.Join(errors.New("stored file descriptor requires a name"), f.Close())
	case old == nil && len(s.files) >= maxStoredFiles:
		return errors.Join(fmt.Errorf("the supervisor's fd store is full (%d files)", maxStoredFiles), f.Close())
	case old != nil:
		_ = old.Close()
	}
	if s.files == nil {
		s.files = map[string]*os.File{}
	}
	s.files[name] = f
	return nil
}

// putCopy stores a duplicate of f, so the caller can keep using f.
func (s *fdStore) putCopy(name string, f *os.File) error {
	c, err := duplicate(f)
	if err != nil {
		return err
	}
	return s.put(name, c)
}

// get returns a duplicate of the named file, or nil if there is none.
func (s *fdStore) get(name string) *os.File {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.files[name]
	if f == nil {
		return nil
	}
	c, err := duplicate(f)
	if err != nil {
		return nil
	}
	return c
}

// duplicate duplicates a descriptor without changing its blocking mode. It avoids File.Fd, which
// would put a socket into blocking mode for every process that shares it.
func duplicate(f *os.File) (*os.File, error) {
	var fd int
	err := withFD(f, func(old int) (err error) {
		fd, err = unix.FcntlInt(uintptr(old), unix.F_DUPFD_CLOEXEC, 0)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("dup file descriptor: %w", err)
	}
	return os.NewFile(uintptr(fd), f.Name()), nil
}

func withFD(f *os.File, do func(fd int) error) error {
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var derr error
	if err := conn.Control(func(fd uintptr) { derr = do(int(fd)) }); err != nil {
		return err
	}
	return derr
}

func (s *fdStore) drop(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.files[name]; f != nil {
		_ = f.Close()
		delete(s.files, name)
	}
}

// all returns the stored names as a JSON array, and the files in the same order.
func (s *fdStore) all() (names string, files []*os.File) {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := slices.Sorted(maps.Keys(s.files))
	for _, name := range list {
		files = append(files, s.files[name])
	}
	encoded, _ := json.Marshal(list) // Marshaling strings cannot fail.
	return string(encoded), files
}

func (s *fdStore) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.files {
		_ = f.Close()
	}
	s.files = nil
}

// fileReader reads from a connection and queues the descriptors received with the data.
type fileReader struct {
	conn  *net.UnixConn
	files []*os.File
}

// maxPendingFiles limits both the descriptors received per read and the number queued.
const maxPendingFiles = 16

func (r *fileReader) Read(p []byte) (int, error) {
	m, err := fdpass.Receive(r.conn, p, maxPendingFiles)
	r.files = append(r.files, m.Files...)
	switch {
	case len(m.Files) > 0 && len(r.files) > maxPendingFiles:
		err = fmt.Errorf("received %d file descriptors without a request to store them", len(r.files))
	case errors.Is(err, io.EOF):
		err = io.EOF // io.Reader requires an unwrapped EOF.
	}
	return m.N, err
}

// next dequeues the oldest received descriptor.
func (r *fileReader) next() (*os.File, error) {
	if len(r.files) == 0 {
		return nil, errors.New("request to store a file descriptor arrived without one")
	}
	f := r.files[0]
	r.files = r.files[1:]
	return f, nil
}

func (r *fileReader) close() {
	for _, f := range r.files {
		_ = f.Close()
	}
}

// writeMessage writes a whole message. If file is not nil, it is attached to the first byte.
func writeMessage(nc *net.UnixConn, b []byte, file *os.File) error {
	n := 0
	if file != nil {
		err := withFD(file, func(fd int) (err error) {
			n, err = fdpass.Send(nc, b, fd)
			return err
		})
		if err != nil {
			return err
		}
	}
	_, err := nc.Write(b[n:])
	return err
}
