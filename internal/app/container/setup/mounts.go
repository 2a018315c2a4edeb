package setup

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/disk"
	"github.com/argon-cluster/argon/internal/app/container/runc"
)

// This file: a container's root, and how files of the host become its users'.

// namespace makes a user namespace for mounts in which a container's users are those that
// its files belong to.
func namespace(u runc.Users) (*os.File, error) {
	// Any process can have one, and it lasts as long as the file.
	cmd := exec.Command("cat")
	ids := []syscall.SysProcIDMap{{HostID: int(u.First), Size: runc.UsersEach}}
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWUSER, UidMappings: ids, GidMappings: ids}
	in, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("making a user namespace: %w", err)
	}
	ns, err := os.Open("/proc/" + strconv.Itoa(cmd.Process.Pid) + "/ns/user")
	err = errors.Join(err, in.Close(), cmd.Wait())
	if err != nil {
		return nil, fmt.Errorf("making a user namespace: %w", err)
	}
	return ns, nil
}

// errNotMapped: a file system can't have its files belong to others.
var errNotMapped = errors.New("its file system can't show files as other users': " +
	"Linux 5.19 can, with ext4, XFS and Btrfs")

// bind mounts a file or directory at a path. With a user namespace its files belong to the
// container's users: by the numbers that they have on the disk.
func bind(source, target string, flags uint64, ns *os.File) error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, source, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return fmt.Errorf("mounting %s: %w", source, err)
	}
	defer unix.Close(tree)
	attributes := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_NOSUID | unix.MOUNT_ATTR_NODEV | flags}
	if ns != nil {
		attributes.Attr_set |= unix.MOUNT_ATTR_IDMAP
		attributes.Userns_fd = uint64(ns.Fd())
	}
	err = moveMount(tree, target, attributes)
	if ns != nil && errors.Is(err, unix.EINVAL) {
		err = errNotMapped
	}
	if err != nil {
		return fmt.Errorf("mounting %s: %w", source, err)
	}
	return nil
}

// mountLayer mounts an empty writable layer of size bytes at layerDir, and stores it in dir. The
// layer is not ID-mapped: its files belong to the container's host users.
func mountLayer(u runc.Users, dir string, size int64) error {
	if err := os.Mkdir(layerDir, 0o755); err != nil {
		return err
	}
	if err := disk.MountScratch(dir, layerDir, size); err != nil {
		return err
	}
	return errors.Join(os.Mkdir(upperDir, 0o755), os.Mkdir(workDir, 0o755), os.Chown(upperDir, int(u.First), int(u.First)))
}

// mountRoot mounts an overlay of the image and the writable layer at runc.Root.
func mountRoot(image string, ns *os.File) error {
	if err := os.Mkdir(imageDir, 0o755); err != nil {
		return err
	}
	if err := bind(image, imageDir, 0, ns); err != nil {
		return err
	}
	// The layer is gone when the container is: it need not reach the disk.
	const options = "volatile,lowerdir=" + imageDir + ",upperdir=" + upperDir + ",workdir=" + workDir
	if err := unix.Mount("overlay", runc.Root, "overlay", unix.MS_NODEV, options); err != nil {
		return fmt.Errorf("mounting the image: %w", err)
	}
	return nil
}
