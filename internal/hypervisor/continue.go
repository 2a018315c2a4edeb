package hypervisor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/dirtypages"
)

// This file defines the optional capabilities that fault tolerance needs; see package faulttolerance.

// StandbyPrefix, followed by a standby's ID, takes the place of a guest's ID as the destination of a stream.
const StandbyPrefix = "standby/"

// MaxDeviceBytes limits the state of a guest's devices, which includes its video memory and its firmware.
const MaxDeviceBytes = 128 << 20

// State is the state of a paused guest.
type State struct {
	// Memory is from NewMemoryFile.
	Memory  *os.File
	Devices []byte
}

// Continuer is a Hypervisor that supports Spec.Trackable.
type Continuer interface {
	// Continue creates a guest from the state that a Tracker has captured, which may be hostile. The guest uses the memory in
	// place, and stays paused until Resume. On error, nothing is left behind.
	Continue(ctx context.Context, spec Spec, state State) (Guest, error)
}

// Trackable is a Guest whose state can be captured many times per second.
type Trackable interface {
	// IsTrackable reports whether the guest was created with Spec.Trackable.
	IsTrackable() bool
	// Track returns a Tracker. Until that is closed, the guest must not be migrated or saved, and its devices must not change.
	Track(ctx context.Context) (Tracker, error)
}

// Tracker captures the changes of a guest's state. It is not safe for concurrent use.
type Tracker interface {
	// Capture pauses the guest, drains and flushes its disks, calls paused with the state of its devices, and resumes it.
	// The guest's Status does not show the pause. If the guest is not running, Capture does nothing and returns false.
	Capture(ctx context.Context, paused func(devices []byte) error) (bool, error)
	// Written returns the ranges of the first size bytes of the memory that no earlier call has returned, or that have changed
	// since. It must be called during a Capture.
	Written(size int64) ([]dirtypages.Range, error)
	// ReadAt reads the memory, and Size returns its size in bytes.
	io.ReaderAt
	Size() int64
	io.Closer
}

// NewMemoryFile returns a file for a guest's memory. It reads as zeros, and its size is fixed.
func NewMemoryFile(size int64) (*os.File, error) {
	fd, err := unix.MemfdCreate("guest-memory", unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, fmt.Errorf("create the guest's memory: %w", err)
	}
	f := os.NewFile(uintptr(fd), "guest memory")
	if err = f.Truncate(size); err == nil {
		_, err = unix.FcntlInt(f.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_SHRINK|unix.F_SEAL_GROW|unix.F_SEAL_SEAL)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("set the size of the guest's memory: %w", err), f.Close())
	}
	return f, nil
}
