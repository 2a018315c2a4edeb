package setup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/host/filetree"
)

// runc prepares a container's mounts while the host's file system is still its root, and some runc
// releases follow symlinks in the image during that step (CVE-2026-41579). The functions in this
// file therefore give runc mount targets that contain no symlink. The resolved targets cannot go
// stale, because no process runs in the container yet, and because no target may lead through a
// share, which other clients can change at any time.

// maxSymlinks limits the symlinks in one path, as the kernel does.
const maxSymlinks = 40

// systemDirs are the directories of the system mounts. runc relies on their content after mounting
// them.
var systemDirs = []string{"/dev", "/proc", "/sys"}

// mountTable models the container's file system while the mounts are applied in order.
type mountTable struct {
	root    string
	mounted []specs.Mount
}

// resolveTargets returns the system mounts followed by the container's own mounts. It resolves the
// symlinks in the targets of the container's own mounts, as seen from inside the container. It
// returns an error if a symlink in the image or in a volume would redirect a system mount, or would
// place another mount on top of a system mount.
func resolveTargets(root string, system, own []specs.Mount) ([]specs.Mount, error) {
	t := mountTable{root: root}
	for _, dir := range systemDirs {
		if err := t.checkSystemDir(dir); err != nil {
			return nil, err
		}
	}
	own = t.parentsFirst(own)
	t.mounted = slices.Clone(system)
	for _, m := range own {
		target, err := t.resolve(m.Destination)
		if err != nil {
			return nil, fmt.Errorf("resolve mount target %s: %w", m.Destination, err)
		}
		if reserved(target) {
			return nil, fmt.Errorf("mount target %s resolves to %q, which is reserved; choose another path or fix the image",
				m.Destination, target)
		}
		m.Destination = target
		t.mounted = append(t.mounted, m)
	}
	return t.mounted, nil
}

// parentsFirst orders mounts so that none hides another. It follows the image's symlinks, because a
// mount at /var/run must precede a mount under /run.
func (t *mountTable) parentsFirst(mounts []specs.Mount) []specs.Mount {
	mounts = slices.Clone(mounts)
	slices.SortStableFunc(mounts, func(a, b specs.Mount) int { return strings.Compare(a.Destination, b.Destination) })
	keys := map[string]string{}
	for _, m := range mounts {
		// The outermost mount hides the image's symlinks below its target.
		contains := func(o specs.Mount) bool { return filetree.Within(m.Destination, o.Destination) }
		outer := mounts[slices.IndexFunc(mounts, contains)]
		resolved, _ := t.resolve(outer.Destination) // resolveTargets reports the error
		keys[m.Destination] = resolved + strings.TrimPrefix(m.Destination, outer.Destination)
	}
	slices.SortStableFunc(mounts, func(a, b specs.Mount) int { return strings.Compare(keys[a.Destination], keys[b.Destination]) })
	return mounts
}

func (t *mountTable) checkSystemDir(dir string) error {
	info, err := os.Lstat(path.Join(t.root, dir))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("inspect %s in the image: %w", dir, err)
	case !info.IsDir():
		return fmt.Errorf("invalid image: %s is not a directory; rebuild the image without that symlink or file", dir)
	}
	return nil
}

// reserved reports whether a mount at target would replace the root or a part of a system mount.
func reserved(target string) bool {
	inSystemDir := slices.ContainsFunc(systemDirs, func(dir string) bool { return filetree.Within(target, dir) })
	return target == "/" || inSystemDir && !filetree.Within(target, "/dev/shm")
}

// resolve follows the symlinks in an absolute path as a process in the container would. Elements
// that do not exist are kept; runc creates them.
func (t *mountTable) resolve(name string) (string, error) {
	resolved, links := "/", 0
	for todo := strings.Split(name, "/"); len(todo) > 0; {
		next := path.Join(resolved, todo[0])
		todo = todo[1:]
		link, err := t.readlink(next)
		if err != nil {
			return "", err
		}
		if link == "" {
			resolved = next
			continue
		}
		if links++; links > maxSymlinks {
			return "", unix.ELOOP
		}
		if path.IsAbs(link) {
			resolved = "/"
		}
		todo = append(strings.Split(link, "/"), todo...)
	}
	return resolved, nil
}

// readlink returns the target of the symlink at the given path, or "" if the path is not a symlink.
func (t *mountTable) readlink(name string) (string, error) {
	if reserved(name) {
		return "", nil
	}
	source, rest := t.root, name
	for _, m := range slices.Backward(t.mounted) {
		if !filetree.Within(name, m.Destination) {
			continue
		}
		// The path is either the mount point itself, or lies in a file system that is not a bind
		// mount.
		if name == m.Destination || m.Type != "bind" {
			return "", nil
		}
		if filetree.Within(m.Source, container.SharesDir) {
			return "", fmt.Errorf("%s is inside the share at %s, whose other clients could redirect the mount", name, m.Destination)
		}
		source, rest = m.Source, strings.TrimPrefix(name, m.Destination)
		break
	}
	root, err := os.OpenRoot(source)
	if err != nil {
		return "", err
	}
	defer root.Close()
	link, err := root.Readlink(path.Join(".", rest))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.EINVAL) {
		return "", nil
	}
	return link, err
}

// withoutNeedless omits the optional mounts that would fail, or would hide files of another mount. The API server cannot
// detect these cases, because it does not know the image's symlinks.
func withoutNeedless(s *container.Spec, root string, mounts []container.Mount) []container.Mount {
	image := mountTable{root: root}
	isOptional := func(m container.Mount) bool {
		return slices.ContainsFunc(s.Mounts, func(o container.Mount) bool { return o.Optional && o.Target == m.Target })
	}
	return slices.DeleteFunc(slices.Clone(mounts), func(m container.Mount) bool {
		if !isOptional(m) {
			return false
		}
		target, err := image.resolve(m.Target)
		if err != nil || reserved(target) {
			return true
		}
		info, err := os.Lstat(path.Join(root, target))
		return err == nil && !info.IsDir() || slices.ContainsFunc(mounts, func(other container.Mount) bool {
			at, err := image.resolve(other.Target)
			return err == nil && !isOptional(other) && filetree.Within(target, at)
		})
	})
}
