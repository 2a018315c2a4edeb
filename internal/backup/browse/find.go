package browse

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/backup/fsreader"
)

// maxSymlinks is the number of symbolic links that a lookup follows, as in Linux.
const maxSymlinks = 40

// ErrAmbiguous indicates that the request must name a file system.
var ErrAmbiguous = errors.New("several file systems have the path")

// fileSystem is a file system in a backup. It is opened on demand, because a replayed journal takes
// memory.
type fileSystem struct {
	name string
	open func() (fsreader.FS, error)
	// root is the directory that appears as the root.
	root string
	// mounts are tried in order for a path that root does not have.
	mounts   []mount
	foldCase bool
	// caveat is a warning for every request that uses the file system.
	caveat string
}

// mount says that the guest sees the directory dir at the path point.
type mount struct{ point, dir string }

// match is the result of a lookup.
type match struct {
	system, path string
	file         *fsreader.File
}

func (m match) name() string { return path.Base(m.path[1:]) }

func (b *browser) names() (names []string) {
	for _, s := range b.systems {
		names = append(names, s.name)
	}
	return names
}

// find looks up a path in the named file system or, if system is empty, in all file systems.
func (b *browser) find(ctx context.Context, system, name string) (m match, err error) {
	if system != "" && !slices.Contains(b.names(), system) {
		return m, cmp.Or(b.skipped, fmt.Errorf("unknown file system %q (want one of %s)", system, strings.Join(b.names(), ", ")))
	}
	if len(name) > unix.PathMax {
		return m, unix.ENAMETOOLONG
	}
	if system != "" {
		b.skipped = nil
	}
	name = path.Clean("/" + name)
	var found []string
	for _, s := range b.systems {
		if system != "" && s.name != system {
			continue
		}
		if f, err := b.lookUp(ctx, s, name); err != nil {
			b.skip(s.name, err)
		} else if f != nil {
			m, found = match{s.name, name, f}, append(found, s.name)
		}
	}
	switch {
	case len(found) > 1:
		return m, fmt.Errorf("%w %q: select one of %s", ErrAmbiguous, name, strings.Join(found, ", "))
	case len(found) == 0:
		err := fmt.Errorf("%q: %w in %s", name, fs.ErrNotExist, cmp.Or(system, strings.Join(b.names(), ", ")))
		for _, warning := range b.warnings {
			err = fmt.Errorf("%w; %s", err, warning)
		}
		return m, cmp.Or(b.skipped, err)
	}
	return m, nil
}

// lookUp returns nil if the file system does not have the path.
func (b *browser) lookUp(ctx context.Context, s fileSystem, name string) (f *fsreader.File, err error) {
	var opened fsreader.FS
	if err := b.checked(func() error { opened, err = s.open(); return err }); err != nil {
		return nil, err
	}
	if opened.ReplayErr != nil {
		b.warnf("%s: recently changed files may be missing or wrong, because the journal was not replayed: %v", s.name, opened.ReplayErr)
	}
	for _, m := range slices.Concat([]mount{{"/", s.root}}, s.mounts) {
		rest, ok := strings.CutPrefix(name+"/", strings.TrimSuffix(m.point, "/")+"/")
		if !ok {
			continue
		}
		if f, err = s.resolve(ctx, opened.Root, m.dir); f != nil {
			f, err = s.resolve(ctx, f, rest)
		}
		if f != nil && s.caveat != "" {
			b.warnf("%s: %s", s.name, s.caveat)
		}
		if f != nil || err != nil {
			break
		}
	}
	return f, err
}

// resolve follows a path as if root were the root directory. It returns nil if there is no such file.
func (s fileSystem) resolve(ctx context.Context, root *fsreader.File, name string) (*fsreader.File, error) {
	stack := []*fsreader.File{root}
	for links := 0; name != ""; {
		var element string
		switch element, name, _ = strings.Cut(name, "/"); element {
		case "", ".":
			continue
		case "..":
			stack = stack[:max(1, len(stack)-1)]
			continue
		}
		if err := ctx.Err(); err != nil { // A lookup in a tar archive reads nothing that could fail.
			return nil, err
		}
		f, err := s.child(stack[len(stack)-1], element)
		if f == nil {
			return nil, err
		}
		if f.Type() != unix.S_IFLNK {
			if stack = append(stack, f); len(stack) > unix.PathMax/2 {
				return nil, unix.ENAMETOOLONG
			}
			continue
		}
		target, err := f.Readlink()
		if links++; err != nil || links > maxSymlinks {
			return nil, cmp.Or[error](err, unix.ELOOP)
		}
		if name = target + "/" + name; path.IsAbs(name) {
			stack = stack[:1]
		}
	}
	return stack[len(stack)-1], nil
}

func (s fileSystem) child(dir *fsreader.File, name string) (*fsreader.File, error) {
	if !dir.IsDir() {
		return nil, nil
	}
	entries, err := dir.ReadDir()
	i := slices.IndexFunc(entries, func(e fsreader.Entry) bool { return e.Name == name })
	if i < 0 {
		i = slices.IndexFunc(entries, func(e fsreader.Entry) bool {
			return escape(e.Name) == name || s.foldCase && strings.EqualFold(e.Name, name)
		})
	}
	if i < 0 || err != nil {
		return nil, err
	}
	return entries[i].Stat()
}
