package devcluster

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
)

// With Options.VolumeDisk, each server's volumes are on a separate simulated disk that consists of
// two file systems. The upper file system holds the volumes, and its image file is stored on the
// lower file system. Freezing the upper one simulates a hung file system. Freezing the lower one
// simulates a hung block device.

// Hang selects which part of a simulated disk hangs: the file system or the block device.
type Hang string

// These constants select the storage layer that hangs: the file system or the block device. The
// kernel counts a hung device's in-flight requests, but has no such counter for a frozen file
// system.
const (
	HangsFileSystem Hang = "file system"
	HangsDevice     Hang = "device"
)

func (s *Server) volumesDir() string { return filepath.Join(s.Dir, "volumes") }

func (s *Server) lowerFSPath() string { return s.Dir + ".below" }

func (s *Server) volumesDiskPath() string { return filepath.Join(s.lowerFSPath(), "disk") }

func (s *Server) makeVolumeDisk(ctx context.Context, size int64) error {
	const meta = 64 << 20 // overhead of the lower file system
	if err := format(ctx, s.lowerFSPath()+".disk", s.lowerFSPath(), size+size/8+meta); err != nil {
		return err
	}
	return format(ctx, s.volumesDiskPath(), s.volumesDir(), size)
}

func (s *Server) unmountVolumeDisk(ctx context.Context) error {
	if err := unmount(ctx, s.volumesDiskPath(), s.volumesDir()); err != nil {
		return err
	}
	return unmount(ctx, s.lowerFSPath()+".disk", s.lowerFSPath())
}

// HangDisk makes the server's volume disk hang until FreeDisk is called.
func (s *Server) HangDisk(ctx context.Context, what Hang) error {
	if s.cluster.state.VolumeDisk == 0 {
		return fmt.Errorf("dev server %s: no separate volume disk", s.Name)
	}
	dir := s.volumesDir()
	if what == HangsDevice {
		dir = s.lowerFSPath()
	}
	return command(ctx, "fsfreeze", "--freeze", dir)
}

// FreeDisk undoes HangDisk.
func (s *Server) FreeDisk(ctx context.Context) error {
	// Thaw both the upper and the lower file system. Only one of them is frozen, so thawing the
	// other returns an error.
	below := command(ctx, "fsfreeze", "--unfreeze", s.lowerFSPath())
	own := command(ctx, "fsfreeze", "--unfreeze", s.volumesDir())
	if below != nil && own != nil {
		return fmt.Errorf("dev server %s: thaw disk: %w", s.Name, errors.Join(below, own))
	}
	return nil
}

// BreakDisk makes all I/O on the server's volume disk fail until RepairDisk is called.
func (s *Server) BreakDisk() error { return dropUnsynced(s.volumesDir()) }

// RepairDisk remounts the volume disk of a stopped server with its previous contents.
func (s *Server) RepairDisk(ctx context.Context) error {
	if err := unmount(ctx, s.volumesDiskPath(), s.volumesDir()); err != nil {
		return err
	}
	return mount(ctx, s.volumesDiskPath(), s.volumesDir())
}
