package setup

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/externalmount"
	"github.com/argon-cluster/argon/internal/share/nfsmount"
)

// shareTimeout is how long a starting container retries to mount its shares. The agent starts the
// container again after a failure.
const shareTimeout = 15 * time.Second

// placeShares mounts the container's shares at staging paths from which runc can bind them.
func (k *creator) placeShares(all *mounts) error {
	ctx, cancel := context.WithTimeout(context.Background(), shareTimeout)
	defer cancel()
	for i, m := range k.spec.Shares {
		source, err := k.mountShare(ctx, all, m, container.ShareDir(i))
		if err != nil {
			return err
		}
		all.shares = append(all.shares, container.Mount{Source: source, Target: m.Path})
	}
	for i, m := range k.spec.Shares { // after the mounts, because seeding can outlast shareTimeout
		if err := k.fillShare(container.ShareDir(i), m); err != nil {
			return fmt.Errorf("seed share %s: %w", m.Name, err)
		}
	}
	return nil
}

func (k *creator) fillShare(dir string, m share.Mount) error {
	if m.Seed {
		if err := k.seed(dir, container.Mount{Target: m.Path}); err != nil {
			return err
		}
	}
	return k.installWithin(dir, m.Path)
}

// mountShare returns the path to bind into the container.
func (k *creator) mountShare(ctx context.Context, all *mounts, m share.Mount, dir string) (source string, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", err
	}
	if m.External != nil {
		source = dir + container.ExternalSuffix(m.External.Protocol)
		return source, externalmount.Mount(ctx, m, dir, source, k.storageNetwork)
	}
	if m.Ceph != nil {
		return dir, k.mountCeph(ctx, &all.cephClients, m, dir)
	}
	// The host name identifies the NFS client. A restarted instance has the same name, so the file
	// server releases the locks of its predecessor at once.
	if err := unix.Sethostname([]byte(cmp.Or(k.spec.Hostname, k.spec.ID))); err != nil {
		return "", fmt.Errorf("set the NFS client's host name: %w", err)
	}
	return dir, nfsmount.Mount(ctx, m, dir)
}

// protectDevices covers /dev with a read-only copy. The root user of a container with shares owns
// the host's device nodes, which runc binds into the container. On a read-only mount the devices
// still work, but their owner and mode cannot be changed.
//
// The copy includes runc.Dir, so no volume may be mounted yet. Its hidden original could never be
// unmounted, and its cached writes would be lost.
func protectDevices() error {
	tree, err := unix.OpenTree(unix.AT_FDCWD, "/dev", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
	if err == nil {
		defer unix.Close(tree)
		err = moveMount(tree, "/dev", &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
	}
	if err != nil {
		return fmt.Errorf("make /dev read-only: %w", err)
	}
	return nil
}
