package fileserver

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
)

// A share can adopt a volume that a workload has written. The functions in this file remove whatever
// the workload has planted under the names that the file server uses. They run before Ganesha starts,
// while no other process can write to the volume.

// claimDir makes path a directory that only the file server can access.
func claimDir(path string) error {
	if info, err := os.Lstat(path); err == nil && !info.IsDir() {
		if err := os.Remove(path); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(path, 0o700); err != nil {
		return err
	}
	return errors.Join(os.Lchown(path, os.Geteuid(), os.Getegid()), os.Chmod(path, 0o700))
}

// removeSpecialFiles removes the symlinks, hard links, FIFOs, sockets and devices in a directory.
func removeSpecialFiles(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		info, err := entry.Info()
		if err != nil {
			return err
		}
		if info.IsDir() || info.Mode().IsRegular() && info.Sys().(*syscall.Stat_t).Nlink == 1 {
			continue
		}
		if err := os.Remove(filepath.Join(dir, entry.Name())); err != nil {
			return err
		}
	}
	return nil
}
