package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image/bootdisk"
	"github.com/argon-cluster/argon/internal/image/guestinit/initconfig"
)

// This file: disks that boot programs, for machines of their own.

// newAppImages removes what an interrupted import left.
func newAppImages(p paths, settings func() *argonv1.Settings) (appImages, error) {
	images := appImages{spool: p.spool(), kernels: []string{p.kernel(), "/"}, settings: settings}
	left, err := filepath.Glob(filepath.Join(images.spool, treePrefix+"*"))
	for _, dir := range left {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	return images, err
}

// treePrefix begins the names of directories that images are unpacked to for as long as disks are
// made of them.
const treePrefix = "tree-"

// Disk implements image.Programs.
func (p appImages) Disk(ctx context.Context, archive string, disk *os.File) (err error) {
	if os.Geteuid() != 0 {
		return errors.New("this server does not run as root: it can't give a program's files their owners")
	}
	kernel, err := bootdisk.FindKernel(p.kernels...)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(p.spool, treePrefix)
	if err != nil {
		return fmt.Errorf("unpacking the image: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	tree, err := unpackImage(ctx, archive, filepath.Join(dir, "image"), p.spool, p.settings())
	if err != nil {
		return err
	}
	return bootdisk.Make(ctx, disk, bootdisk.Contents{Kernel: kernel, Tree: tree.Root, Order: orderOf(tree.Config)})
}

// orderFor is what a machine's user says of it, with the secrets that it finds.
func orderFor(c *argonv1.Container, secrets found) initconfig.Order {
	o := initconfig.Order{
		Command: c.GetCommand(), Arguments: c.GetArguments(), Env: slices.Concat(c.GetEnvironment(), secrets.variables),
		User: c.GetUser(), WorkDir: c.GetWorkDir(),
	}
	for _, m := range c.GetMounts() {
		o.Mounts = append(o.Mounts, initconfig.Mount{Path: m.GetPath(), ReadOnly: m.GetReadOnly(), FileSystem: m.GetFileSystem()})
	}
	for _, f := range secrets.files {
		o.Files = append(o.Files, initconfig.File{Path: f.Target, Data: f.Data})
	}
	return o
}

// orderOf is what an image says of how it is run.
func orderOf(c v1.Config) initconfig.Order {
	return initconfig.Order{
		Command: c.Entrypoint, Arguments: c.Cmd, Env: c.Env, User: c.User, WorkDir: c.WorkingDir, StopSignal: c.StopSignal,
	}
}
