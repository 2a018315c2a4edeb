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

// This file: what a container reads that is neither its image's nor on a volume. It is in memory,
// and can be changed while the container runs.

// localhost is what /etc/hosts has when nobody says more.
const localhost = "127.0.0.1\tlocalhost\n::1\tlocalhost\n"

// placedFile is one that the container has.
type placedFile struct {
	name string // in the keeper's filesDir
	data []byte
}

// withHosts are the files of a Spec, and /etc/hosts if it says nothing of that.
func withHosts(s *Spec) []File {
	const hosts = "/etc/hosts"
	if slices.ContainsFunc(s.Files, func(f File) bool { return filepath.Clean(f.Target) == hosts }) ||
		slices.ContainsFunc(s.Mounts, func(m Mount) bool { return filepath.Clean(m.Target) == hosts }) {
		return s.Files
	}
	return append(s.Files[:len(s.Files):len(s.Files)], File{Target: hosts, Data: []byte(localhost)})
}

// placedFiles are those that a maker has put in their places.
func placedFiles(files []File) map[string]*placedFile {
	placed := map[string]*placedFile{}
	for i, f := range files {
		placed[filepath.Clean(f.Target)] = &placedFile{FileName(i), f.Data}
	}
	return placed
}

// FileName is what the i-th file of a Spec is called in the directory that a maker hands over.
func FileName(i int) string { return strconv.Itoa(i) }

// rewrite has a file say something else, in its place: the container has it mounted.
func (k *keeper) rewrite(f *placedFile, data []byte) error {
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

// change writes files anew, and sends the program a signal if any of them was another.
func (k *keeper) change(files []File, s unix.Signal) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	changed := false
	for _, f := range files {
		has := k.files[filepath.Clean(f.Target)]
		if has == nil {
			return fmt.Errorf("it was started without a file at %s", f.Target)
		}
		if bytes.Equal(has.data, f.Data) {
			continue
		}
		if err := k.rewrite(has, f.Data); err != nil {
			return fmt.Errorf("writing %s: %w", f.Target, err)
		}
		changed = true
	}
	if !changed || k.status == Created {
		return nil
	}
	return k.signal(s)
}

// Change has some of its Files say something else. If any does, its program gets the signal, such
// as SIGHUP.
func (c *Container) Change(ctx context.Context, files []File, signal string) error {
	n, err := signals.Number(signal)
	if err != nil {
		return err
	}
	return c.tell(ctx, request{Op: opFiles, Signal: int(n)}, files)
}
