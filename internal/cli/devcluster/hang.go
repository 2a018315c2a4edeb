package devcluster

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
)

// With Options.VolumeDisk the volumes of each server lie on a disk of their own: a file
// system in a file on another one. When the upper one takes no writes the volumes' file
// system hangs, when the lower one takes none, their device does.

// Hang is what hangs of a disk.
type Hang string

// What can hang of a disk. The kernel counts what a device owes; of a file system that
// takes no writes it counts nothing.
const (
	HangsFileSystem Hang = "file system"
	HangsDevice     Hang = "device"
)

func (s *Server) volumesDir() string { return filepath.Join(s.Dir, "volumes") }

func (s *Server) belowPath() string { return s.Dir + ".below" }

func (s *Server) volumesDiskPath() string { return filepath.Join(s.belowPath(), "disk") }

func (s *Server) makeVolumeDisk(ctx context.Context, size int64) error {
	const meta = 64 << 20 // what the lower file system takes for itself
	if err := format(ctx, s.belowPath()+".disk", s.belowPath(), size+size/8+meta); err != nil {
		return err
	}
	return format(ctx, s.volumesDiskPath(), s.volumesDir(), size)
}

func (s *Server) unmountVolumeDisk(ctx context.Context) error {
	if err := unmount(ctx, s.volumesDiskPath(), s.volumesDir()); err != nil {
		return err
	}
	return unmount(ctx, s.belowPath()+".disk", s.belowPath())
}

// HangDisk lets the disk of the server's volumes hang until FreeDisk.
func (s *Server) HangDisk(ctx context.Context, what Hang) error {
	if s.cluster.state.VolumeDisk == 0 {
		return fmt.Errorf("dev server %s: its volumes have no disk of their own", s.Name)
	}
	dir := s.volumesDir()
	if what == HangsDevice {
		dir = s.belowPath()
	}
	return command(ctx, "fsfreeze", "--freeze", dir)
}

// FreeDisk lets the disk go on.
func (s *Server) FreeDisk(ctx context.Context) error {
	// Whichever hangs; the other says that it does not.
	below := command(ctx, "fsfreeze", "--unfreeze", s.belowPath())
	own := command(ctx, "fsfreeze", "--unfreeze", s.volumesDir())
	if below != nil && own != nil {
		return fmt.Errorf("dev server %s: its disk: %w", s.Name, errors.Join(below, own))
	}
	return nil
}

// BreakDisk lets every use of the disk of the server's volumes fail until RepairDisk.
func (s *Server) BreakDisk() error { return dropUnsynced(s.volumesDir()) }

// RepairDisk gives a server that does not run its disk back, as it was.
func (s *Server) RepairDisk(ctx context.Context) error {
	if err := unmount(ctx, s.volumesDiskPath(), s.volumesDir()); err != nil {
		return err
	}
	return mount(ctx, s.volumesDiskPath(), s.volumesDir())
}
