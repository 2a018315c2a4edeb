package daemon

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/share/hostmount"
)

// Retire undoes the lasting changes that the stopped server with the given data directory has made to the host. If
// deleteData is set, it also deletes the directory. It fails if the server is running, and leaves alone a directory
// that no server has used.
func Retire(dir string, deleteData bool) error {
	p := paths{dir: dir}
	if _, err := os.Stat(p.lockFile()); errors.Is(err, fs.ErrNotExist) {
		if entries, _ := os.ReadDir(dir); deleteData && len(entries) > 0 {
			return fmt.Errorf("%s is not the data directory of a server", dir)
		}
		return nil
	}
	lock, err := p.lock()
	if err != nil {
		return err
	}
	defer lock.Close()
	mounts := hostmount.Table{ProtectedFile: p.mountPoints()}
	if err := mounts.Release(func(string) bool { return false }); err != nil || !deleteData {
		return err
	}
	return p.deleteAll()
}

// deleteAll empties the directory, and removes it unless it is or contains a mount point. The lock file goes last,
// because a repeated Retire needs it.
func (p paths) deleteAll() error {
	entries, err := os.ReadDir(p.dir)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if path := filepath.Join(p.dir, entry.Name()); path != p.lockFile() {
			if err := os.RemoveAll(path); err != nil && !errors.Is(err, unix.EBUSY) {
				return err
			}
		}
	}
	if err := os.Remove(p.lockFile()); err != nil {
		return err
	}
	_ = unix.Rmdir(p.dir)
	return nil
}
