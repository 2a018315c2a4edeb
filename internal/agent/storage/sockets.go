package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"

	"github.com/argon-cluster/argon/internal/volume/nbd"
)

// FDStore keeps files open across daemon restarts; see supervisor.Client.
type FDStore interface {
	Keep(ctx context.Context, name string, f *os.File) error
	Kept(name string) *os.File
	Drop(ctx context.Context, name string) error
}

// sockets manages the sockets through which guests reach their disks. The supervisor keeps them
// open, so that a guest that connects during a daemon restart waits instead of being refused. A
// refused guest would retry with a backoff that grows to many seconds.
type sockets struct {
	fdStore FDStore // if nil, sockets close when the daemon exits
	// owner returns the UID that owns a machine's sockets, or 0 for the daemon's user.
	owner func(machineID string) uint32
	log   *slog.Logger
}

// listen adopts the stored socket for path, or creates a new one.
func (s *sockets) listen(ctx context.Context, path, machineID string) (net.Listener, error) {
	ln, err := s.adopt(path)
	if ln == nil && err == nil {
		ln, err = s.create(ctx, path)
	}
	if err != nil {
		return nil, err
	}
	owner := int(s.owner(machineID))
	if owner == 0 {
		owner = os.Geteuid()
	}
	if err := os.Lchown(path, owner, -1); err != nil {
		return nil, errors.Join(fmt.Errorf("chown disk socket: %w", err), ln.Close())
	}
	return ln, nil
}

// adopt returns the socket for path from the supervisor's fd store. It returns nil if the fd store
// has no such socket or if the path no longer exists.
func (s *sockets) adopt(path string) (net.Listener, error) {
	if s.fdStore == nil {
		return nil, nil
	}
	f := s.fdStore.Kept(path)
	if f == nil {
		return nil, nil
	}
	defer f.Close()
	if st, err := os.Lstat(path); err != nil || st.Mode().Type() != os.ModeSocket {
		return nil, nil
	}
	ln, err := net.FileListener(f)
	if err != nil {
		return nil, fmt.Errorf("adopt socket %s from the fd store: %w", path, err)
	}
	return ln, nil
}

func (s *sockets) create(ctx context.Context, path string) (net.Listener, error) {
	ln, err := nbd.Listen(ctx, path)
	if err != nil || s.fdStore == nil {
		return ln, err
	}
	f, err := ln.File()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("save socket %s in the fd store: %w", path, err), ln.Close())
	}
	defer f.Close()
	if err := s.fdStore.Keep(ctx, path, f); err != nil {
		// The error is not fatal, because the socket still works for as long as this daemon runs.
		s.log.Warn("failed to store socket; it will not survive a daemon restart", "path", path, "err", err)
		return ln, nil
	}
	ln.SetUnlinkOnClose(false)
	return ln, nil
}

// drop removes a socket that is no longer needed.
func (s *sockets) drop(ctx context.Context, path string) {
	if s.fdStore == nil {
		return
	}
	if err := s.fdStore.Drop(ctx, path); err != nil {
		s.log.Warn("failed to drop unused socket", "path", path, "err", err)
	}
	_ = os.Remove(path)
}
