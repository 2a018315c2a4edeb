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

	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/host/signals"
	"github.com/argon-cluster/argon/internal/share"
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

// SystemFile returns a generated file such as /etc/hosts, which belongs to root.
func SystemFile(target, text string) File {
	return File{Target: target, Data: []byte(text), Mode: 0o644, UID: new(uint32), GID: new(uint32), System: true}
}

// withSystemFiles returns the files of s and a default /etc/hosts, without the system files whose
// targets are already in use.
func withSystemFiles(s *Spec) []File {
	files := slices.DeleteFunc(slices.Clone(s.Files), func(f File) bool { return f.System })
	for _, system := range append(slices.Clone(s.Files), SystemFile("/etc/hosts", localhost)) {
		if system.System &&
			!slices.ContainsFunc(files, func(f File) bool { return filepath.Clean(f.Target) == system.Target }) &&
			!slices.ContainsFunc(s.Mounts, func(m Mount) bool { return filepath.Clean(m.Target) == system.Target }) &&
			!slices.ContainsFunc(s.Shares, func(m share.Mount) bool { return filetree.Within(system.Target, m.Path) }) {
			files = append(files, system)
		}
	}
	return files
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
