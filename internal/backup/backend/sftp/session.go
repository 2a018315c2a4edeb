package sftp

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path"
	"sync"
	"sync/atomic"

	"github.com/pkg/sftp"
	"golang.org/x/crypto/ssh"

	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/filetree"
	"github.com/argon-cluster/argon/internal/backup/backend/retry"
)

// maxListingSize bounds the responses for one directory. It allows for 50 million chunks in total.
const maxListingSize = 64 << 20

// session implements filetree.FS on one connection.
type session struct {
	conn   net.Conn
	client *sftp.Client
	root   string

	// The client collects a directory's entries without a limit. Listings therefore take turns on a second
	// channel, whose input is limited.
	listing sync.Mutex
	lister  *sftp.Client
	input   limitedReader
}

// limitedReader is like io.LimitedReader, with a limit that can be reset during a read.
type limitedReader struct {
	io.Reader
	left atomic.Int64
}

func (r *limitedReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if r.left.Add(-int64(n)) < 0 {
		return 0, io.ErrUnexpectedEOF
	}
	return n, err
}

// start opens the channels, which end with the connection.
func (s *session) start(c *ssh.Client) (err error) {
	if s.client, err = sftp.NewClient(c, sftp.UseConcurrentWrites(true)); err != nil {
		return err
	}
	channel, err := c.NewSession()
	if err != nil {
		return fmt.Errorf("open a second SSH session: %w", err)
	}
	out, outErr := channel.StdinPipe()
	s.input.Reader, err = channel.StdoutPipe()
	s.input.left.Store(maxListingSize)
	if err = cmp.Or(outErr, err, channel.RequestSubsystem("sftp")); err == nil {
		s.lister, err = sftp.NewClientPipe(&s.input, out)
	}
	return err
}

func (s *session) ReadDir(name string) ([]fs.FileInfo, error) {
	s.listing.Lock()
	defer s.listing.Unlock()
	s.input.left.Store(maxListingSize)
	entries, err := s.lister.ReadDir(s.path(name))
	if s.input.left.Load() < 0 {
		return nil, retry.Permanent(fmt.Errorf("directory listing exceeds %d MiB", maxListingSize>>20))
	}
	return entries, err
}

func (s *session) close() { _ = s.conn.Close() }

func (s *session) path(name string) string { return path.Join(s.root, name) }

func (s *session) Open(name string) (filetree.File, error) { return s.client.Open(s.path(name)) }
func (s *session) Stat(name string) (fs.FileInfo, error)   { return s.client.Stat(s.path(name)) }
func (s *session) Remove(name string) error                { return s.client.Remove(s.path(name)) }

func (s *session) Rename(from, to string) error {
	return s.checkFull(s.client.Rename(s.path(from), s.path(to)))
}

func (s *session) Mkdir(name string) error {
	if err := s.client.Mkdir(s.path(name)); err != nil {
		return s.checkFull(err)
	}
	_ = s.client.Chmod(s.path(name), 0o700) // Not every server has permissions.
	return nil
}

func (s *session) canSync() bool {
	version, _ := s.client.HasExtension("fsync@openssh.com")
	return version == "1"
}

func (s *session) WriteFile(name string, data []byte) error {
	f, err := s.client.OpenFile(s.path(name), os.O_WRONLY|os.O_CREATE|os.O_EXCL)
	if err != nil {
		return s.checkFull(err)
	}
	if _, err = f.Write(data); err == nil && s.canSync() {
		err = f.Sync()
	}
	return s.checkFull(cmp.Or(err, f.Close()))
}

// SyncDir opens a directory as a file. OpenSSH allows that, and other servers may refuse.
func (s *session) SyncDir(name string) error {
	if !s.canSync() {
		return nil
	}
	f, err := s.client.Open(s.path(name))
	if err == nil {
		err = cmp.Or(f.Sync(), f.Close())
	}
	if errors.As(err, new(*sftp.StatusError)) || errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// checkFull replaces the error of a write with backend.ErrFull if the server is out of space. OpenSSH
// reports only a generic failure.
func (s *session) checkFull(err error) error {
	const (
		noSpace, quotaExceeded = 14, 15 // draft-ietf-secsh-filexfer-13, section 9.1
		// slack allows for the space that other failed uploads have just released.
		slack = 64 << 20
	)
	status, ok := errors.AsType[*sftp.StatusError](err)
	if !ok {
		return err
	}
	if status.Code == noSpace || status.Code == quotaExceeded {
		return backend.ErrFull
	}
	if vfs, err := s.client.StatVFS(s.root); err == nil && (vfs.Bavail*vfs.Frsize < slack || vfs.Files > 0 && vfs.Favail == 0) {
		return backend.ErrFull
	}
	return err
}
