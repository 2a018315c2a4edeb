package setup

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/host/filetree"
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

// openVolume returns the directory of a mounted volume that the container sees.
func (k *creator) openVolume(dir string, m container.Mount) (*os.File, error) {
	if !m.ReadOnly {
		if err := k.seed(dir, m); err != nil {
			return nil, err
		}
	}
	return filetree.Volume{Dir: dir, SubPath: m.SubPath}.Open()
}

// seed copies the image's files at the mount target to the volume or share at dir, if that is
// empty. Neither side is ID-mapped, so the files keep the IDs that the container sees.
func (k *creator) seed(dir string, m container.Mount) error {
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
