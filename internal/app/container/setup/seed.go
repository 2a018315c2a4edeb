package setup

import (
	"cmp"
	"errors"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/share"
)

// initVolume prepares a newly formatted volume, which is writable even if the mount is read-only.
// The container's user owns the volume unless the image has a directory at the mount target.
func (k *creator) initVolume(dir string, uses []container.Mount) error {
	if err := os.Chown(dir, int(k.user.UID), int(k.user.GID)); err != nil {
		return err
	}
	for _, m := range uses {
		if err := k.seed(dir, m); err != nil {
			return err
		}
	}
	return nil
}

// openVolume returns the directory or the file in a mounted volume that the container sees.
func (k *creator) openVolume(dir string, m container.Mount) (*os.File, error) {
	if f, ok := k.fileAt(m); ok {
		if err := k.install(dir, []filetree.Copy{k.copyOf(f, m.SubPath)}, false); err != nil {
			return nil, err
		}
		return filetree.OpenIn(dir, m.SubPath, os.O_RDONLY|unix.O_NONBLOCK)
	}
	if !m.ReadOnly {
		if err := k.seed(dir, m); err != nil {
			return nil, err
		}
	}
	opened, err := filetree.Volume{Dir: dir, SubPath: m.SubPath}.Open()
	if err != nil {
		return nil, err
	}
	if err := k.installWithin(filetree.PathOf(opened), m.Target); err != nil {
		return nil, errors.Join(err, opened.Close())
	}
	return opened, nil
}

// fileAt returns the writable file that a mount stands for, if it is not a directory.
func (k *creator) fileAt(m container.Mount) (container.File, bool) {
	for _, f := range k.spec.Files {
		if f.Writable && f.Target == m.Target {
			return f, true
		}
	}
	return container.File{}, false
}

// installWithin stores the writable files that belong in the directory dir, which will be mounted at target.
func (k *creator) installWithin(dir, target string) error {
	var copies []filetree.Copy
	for _, f := range k.spec.Files {
		deeper := func(at string) bool { return filetree.Within(f.Target, at) && !filetree.Within(target, at) }
		covered := slices.ContainsFunc(k.spec.Mounts, func(m container.Mount) bool { return deeper(m.Target) }) ||
			slices.ContainsFunc(k.spec.Shares, func(m share.Mount) bool { return deeper(m.Path) })
		if name, within := strings.CutPrefix(f.Target, target+"/"); f.Writable && within && !covered {
			copies = append(copies, k.copyOf(f, name))
		}
	}
	if len(copies) == 0 {
		return nil
	}
	return k.install(dir, copies, true)
}

func (k *creator) copyOf(f container.File, name string) filetree.Copy {
	uid, gid := cmp.Or(f.UID, &k.user.UID), cmp.Or(f.GID, &k.user.GID)
	return filetree.Copy{Name: name, Data: f.Data, Mode: f.Mode, UID: *uid, GID: *gid, Source: f.App}
}

func (k *creator) install(dir string, copies []filetree.Copy, prune bool) error {
	warnings, err := filetree.Install(dir, copies, prune)
	k.warnings = append(k.warnings, warnings...)
	return err
}

// seed copies the image's files at the mount target to the volume or share at dir, if that is
// empty. Neither side is ID-mapped, so the files keep the IDs that the container sees.
func (k *creator) seed(dir string, m container.Mount) error {
	if _, isFile := k.fileAt(m); isFile {
		return nil
	}
	v := filetree.Volume{Dir: dir, SubPath: m.SubPath, NoCopy: m.NoCopy, UID: int(k.user.UID), GID: int(k.user.GID)}
	hidden, err := filetree.OpenIn(k.spec.Root, m.Target, os.O_RDONLY|unix.O_DIRECTORY)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return v.Prepare()
	}
	if err != nil {
		return err
	}
	defer hidden.Close()
	if v.Image, err = os.OpenRoot(filetree.PathOf(hidden)); err != nil {
		return err
	}
	defer v.Image.Close()
	return v.Prepare()
}
