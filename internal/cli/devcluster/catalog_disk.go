package devcluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/argon-cluster/argon/internal/cluster/identity"
)

// With Options.CatalogDisk, each voter's etcd data directory is a symbolic link to a separate file
// system. Freezing that file system blocks etcd's writes, but not the volumes or the logs.

// catalogDiskSize holds several of etcd's 64 MB WAL segments. The backing file is sparse.
const catalogDiskSize = 1 << 30

func (s *Server) catalogMount() string { return s.Dir + ".catalog" }

func (s *Server) catalogDiskPath() string { return s.catalogMount() + ".disk" }

func (s *Server) catalogData() string { return identity.Dir(s.Dir).CatalogData() }

// moveCatalogs moves each voter's etcd data to its catalog disk, which requires a restart. The link
// cannot be created earlier, because a server clears its etcd directory when it joins a cluster.
func (c *Cluster) moveCatalogs(ctx context.Context) error {
	c.progress("moving the catalog to separate disks")
	for _, step := range []func(context.Context, *Server) error{
		func(ctx context.Context, s *Server) error { return s.Kill(ctx) },
		func(ctx context.Context, s *Server) error { return s.moveCatalog(ctx) },
		func(ctx context.Context, s *Server) error { return s.Start(ctx) },
	} {
		if err := c.each(ctx, step); err != nil {
			return err
		}
	}
	return c.WaitReady(ctx)
}

func (s *Server) moveCatalog(ctx context.Context) error {
	if !identity.Exists(s.catalogData()) { // The server is not a voter.
		return nil
	}
	moved := filepath.Join(s.catalogMount(), "etcd")
	if err := command(ctx, "mv", s.catalogData(), moved); err != nil {
		return err
	}
	if err := os.Symlink(moved, s.catalogData()); err != nil {
		return fmt.Errorf("dev server %s: link catalog disk: %w", s.Name, err)
	}
	return command(ctx, "sync", "--file-system", moved, s.Dir) // The move must survive PowerCut.
}

// unmountCatalog unmounts the catalog disk permanently. It does not wait for the loop device to be
// released, because the mount namespaces of other clusters' containers may hold a copy of the mount
// until the mount point is removed.
func (s *Server) unmountCatalog(ctx context.Context) error {
	if !mounted(s.catalogMount()) {
		return nil
	}
	return Unmount(ctx, s.catalogMount())
}

// HangCatalog makes etcd's disk hang until FreeCatalog is called. A daemon that is blocked on the
// disk cannot be killed meanwhile.
func (s *Server) HangCatalog(ctx context.Context) error {
	if _, err := os.Readlink(s.catalogData()); err != nil && identity.Exists(s.catalogData()) {
		return fmt.Errorf("dev server %s: the catalog is not on a separate disk", s.Name)
	}
	return s.fsfreezeCatalog(ctx, "--freeze")
}

// FreeCatalog undoes HangCatalog.
func (s *Server) FreeCatalog(ctx context.Context) error { return s.fsfreezeCatalog(ctx, "--unfreeze") }

func (s *Server) fsfreezeCatalog(ctx context.Context, action string) error {
	if !mounted(s.catalogMount()) { // fsfreeze would act on the host's file system.
		return fmt.Errorf("dev server %s: no separate catalog disk", s.Name)
	}
	return command(ctx, "fsfreeze", action, s.catalogMount())
}

// HangCatalog calls Server.HangCatalog for all servers.
func (c *Cluster) HangCatalog(ctx context.Context) error {
	return c.each(ctx, func(ctx context.Context, s *Server) error { return s.HangCatalog(ctx) })
}

// FreeCatalog undoes HangCatalog.
func (c *Cluster) FreeCatalog(ctx context.Context) error {
	// Use the caller's context, so that an error on one server does not leave the others frozen.
	return c.each(ctx, func(_ context.Context, s *Server) error { return s.FreeCatalog(ctx) })
}
