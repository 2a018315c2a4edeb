package imagestore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/bootdisk"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/image/guestinit/initconfig"
)

// Apps implements image.Apps.
type Apps struct{ o AppOptions }

// AppOptions configures Apps.
type AppOptions struct {
	// Dir holds the unpacked images, and Spool temporary files.
	Dir, Spool string
	// Kernels lists the directories to search for a kernel for boot disks.
	Kernels []string
	// Settings returns the cluster's current settings.
	Settings func() *argonv1.Settings
	// Transport makes all requests to registries.
	Transport *fetch.Transport
}

// NewApps returns Apps, after removing the files of interrupted imports.
func NewApps(o AppOptions) (Apps, error) {
	left, err := filepath.Glob(filepath.Join(o.Spool, treePrefix+"*"))
	for _, dir := range left {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	return Apps{o}, err
}

// treePrefix is the name prefix of the temporary directories that hold an unpacked image while a
// boot disk is built from it.
const treePrefix = "tree-"

// Disk implements image.Apps.
func (p Apps) Disk(ctx context.Context, format image.Format, archive string, disk *os.File) error {
	return p.withScratchDir(func(dir string) (err error) {
		var kernel bootdisk.Kernel
		if format == image.AppDisk {
			if kernel, err = bootdisk.FindKernel(p.o.Kernels...); err != nil {
				return err
			}
		}
		tree, err := p.unpackImage(ctx, archive, filepath.Join(dir, "image"), nil)
		if err != nil {
			return err
		}
		if format == image.RootDisk {
			return bootdisk.BuildRoot(ctx, disk, tree.Root, 0)
		}
		return bootdisk.Build(ctx, disk, bootdisk.Contents{Kernel: kernel, Tree: tree.Root, Config: initConfigOf(tree.Config)})
	})
}

// RestoreRoot implements image.Apps.
func (p Apps) RestoreRoot(ctx context.Context, tar io.Reader, from image.Root, disk *os.File) (notes []string, _ error) {
	err := p.withScratchDir(func(dir string) error {
		limit, err := newUnpackLimit(p.o.Settings(), dir)
		if err != nil {
			return err
		}
		tree := filepath.Join(dir, "root")
		if notes, err = rootfs.Restore(ctx, tar, from.Dir, tree, limit.bytes); err != nil {
			return limit.explain(err)
		}
		return bootdisk.BuildRoot(ctx, disk, tree, from.MinBytes)
	})
	return notes, err
}

// withScratchDir calls build with a temporary directory that only root can enter.
func (p Apps) withScratchDir(build func(dir string) error) error {
	if os.Geteuid() != 0 {
		return errors.New("this server does not run as root and cannot set the ownership of the image's files")
	}
	dir, err := os.MkdirTemp(p.o.Spool, treePrefix)
	if err != nil {
		return fmt.Errorf("unpack image: %w", err)
	}
	return errors.Join(build(dir), os.RemoveAll(dir))
}

// initConfigOf converts an OCI image configuration to an init configuration.
func initConfigOf(c v1.Config) initconfig.Config {
	return initconfig.Config{
		Command: c.Entrypoint, Arguments: c.Cmd, Env: c.Env, User: c.User, WorkDir: c.WorkingDir, StopSignal: c.StopSignal,
	}
}

func (p Apps) path(imageID string) string { return filepath.Join(p.o.Dir, imageID) }

// Unpacked returns the root file system of a local image, and unpacks the image on first use. If id
// is empty, it returns an empty directory tree. The empty tree is for containers that have no image
// and instead run a mounted copy of Argon's own binary. progress is as for rootfs.Unpack.
func (p Apps) Unpacked(ctx context.Context, images *image.Store, id string, progress func(int64)) (rootfs.Tree, error) {
	dir := p.path(id)
	if t, err := rootfs.Open(dir); err == nil {
		return t, nil
	}
	if err := os.MkdirAll(p.path(""), 0o700); err != nil {
		return rootfs.Tree{}, err
	}
	if id == "" {
		root := p.path("empty")
		return rootfs.Tree{Root: root}, os.MkdirAll(root, 0o755)
	}
	archive, err := images.VerifiedPath(ctx, id)
	if err != nil {
		return rootfs.Tree{}, err
	}
	return p.unpackImage(ctx, archive, dir, progress)
}

// Pack implements image.Apps.
func (p Apps) Pack(path, name string, wanted []argonv1.Architecture, w io.Writer) (image.AppInfo, error) {
	limit, err := newUnpackLimit(p.o.Settings(), p.o.Spool)
	if err != nil {
		return image.AppInfo{}, err
	}
	found, err := writeAll(w, wanted, func(architecture string) (*rootfs.Image, error) {
		return rootfs.Load(path, rootfs.LoadOptions{Architecture: architecture, Name: name, Spool: p.o.Spool, MaxSpoolBytes: limit.bytes})
	})
	if err != nil {
		return image.AppInfo{}, limit.explain(err)
	}
	return found, nil
}

// Pull implements image.Apps.
func (p Apps) Pull(
	ctx context.Context, reference string, login image.Login, wanted []argonv1.Architecture, w io.Writer,
) (image.AppInfo, error) {
	r, err := p.registry(login)
	if err != nil {
		return image.AppInfo{}, err
	}
	return writeAll(w, wanted, func(architecture string) (*rootfs.Image, error) { return r.Pull(ctx, reference, architecture) })
}

// Digest implements image.Registries.
func (p Apps) Digest(ctx context.Context, reference string, login image.Login) (string, error) {
	r, err := p.registry(login)
	if err != nil {
		return "", err
	}
	return r.Digest(ctx, reference)
}

// CheckLogin implements image.Registries.
func (p Apps) CheckLogin(ctx context.Context, host string, login image.Login) error {
	r, err := p.registry(login)
	if err != nil {
		return err
	}
	return r.CheckLogin(ctx, host)
}

func (p Apps) registry(login image.Login) (r rootfs.Registry, err error) {
	r = rootfs.Registry{Transport: p.o.Transport, Login: login}
	if login.CAPEM != "" {
		r.Transport, err = p.o.Transport.WithCA(login.CAPEM)
	}
	return r, err
}

// writeAll is like rootfs.WriteAll, but describes the image in the API's terms.
func writeAll(w io.Writer, wanted []argonv1.Architecture, open func(string) (*rootfs.Image, error)) (info image.AppInfo, err error) {
	var names []string
	for _, a := range wanted {
		names = append(names, record.GoArchitecture(a))
	}
	found, err := rootfs.WriteAll(w, names, func(architecture string) (*rootfs.Image, error) {
		img, err := open(architecture)
		if err != nil {
			return nil, err
		}
		if info.Config == nil {
			info, err = describe(img)
		} else if info.Digest != img.SourceDigest {
			err = errors.New("the tag changed during the pull: try again")
		}
		if err != nil {
			return nil, errors.Join(err, img.Close())
		}
		return img, nil
	})
	info.Architectures = slices.DeleteFunc(slices.Clone(wanted), func(a argonv1.Architecture) bool {
		return !slices.Contains(found, record.GoArchitecture(a))
	})
	return info, err
}
