package container

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/signals"
)

// This file handles injected files, which come from neither the image nor a volume. They are stored
// in memory and can be updated while the container runs.

// localhost is the default content of /etc/hosts.
const localhost = "127.0.0.1\tlocalhost\n::1\tlocalhost\n"

// placedFile is a file that is mounted in the container.
type placedFile struct {
	name string // in the shim's filesDir
	data []byte
}

// withHosts returns the files of s, plus a default /etc/hosts if s does not provide one.
func withHosts(s *Spec) []File {
	const hosts = "/etc/hosts"
	if slices.ContainsFunc(s.Files, func(f File) bool { return filepath.Clean(f.Target) == hosts }) ||
		slices.ContainsFunc(s.Mounts, func(m Mount) bool { return filepath.Clean(m.Target) == hosts }) {
		return s.Files
	}
	return append(s.Files[:len(s.Files):len(s.Files)], File{Target: hosts, Data: []byte(localhost)})
}

// placedFiles returns the files that the setup helper has mounted, keyed by target path.
func placedFiles(files []File) map[string]*placedFile {
	placed := map[string]*placedFile{}
	for i, f := range files {
		placed[filepath.Clean(f.Target)] = &placedFile{FileName(i), f.Data}
	}
	return placed
}

// FileName returns the name under which Spec.Files[i] is stored. The name is relative to the
// directory that the setup helper passes to the shim.
func FileName(i int) string { return strconv.Itoa(i) }

// rewrite replaces a file's content in place, because the container has the file bind-mounted.
func (k *shimState) rewrite(f *placedFile, data []byte) error {
	fd, err := unix.Openat(int(k.filesDir.Fd()), f.name, unix.O_WRONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(fd), f.name)
	defer file.Close()
	if _, err := file.WriteAt(data, 0); err != nil {
		return err
	}
	f.data = data
	return file.Truncate(int64(len(data)))
}

// updateFiles rewrites files, and signals the main process if any content changed.
func (k *shimState) updateFiles(files []File, s unix.Signal) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	changed := false
	for _, f := range files {
		has := k.files[filepath.Clean(f.Target)]
		if has == nil {
			return fmt.Errorf("cannot update file: container was started without a file at %s", f.Target)
		}
		if bytes.Equal(has.data, f.Data) {
			continue
		}
		if err := k.rewrite(has, f.Data); err != nil {
			return fmt.Errorf("write %s: %w", f.Target, err)
		}
		changed = true
	}
	if !changed || k.status == Created {
		return nil
	}
	return k.signal(s)
}

// UpdateFiles replaces the content of some of the container's Files. If any content changes, the
// main process receives the named signal, such as SIGHUP.
func (c *Container) UpdateFiles(ctx context.Context, files []File, signal string) error {
	n, err := signals.Number(signal)
	if err != nil {
		return err
	}
	return c.callWithPayload(ctx, request{Op: opFiles, Signal: int(n)}, files)
}
