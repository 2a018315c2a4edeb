package filetree

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"
)

// SyncFileSystem makes the buffered writes to the file system that contains dir durable.
func SyncFileSystem(dir string) error {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err == nil {
		err = errors.Join(unix.Syncfs(fd), unix.Close(fd))
	}
	if err != nil {
		return fmt.Errorf("sync the file system at %s: %w", dir, err)
	}
	return nil
}
