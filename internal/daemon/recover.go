package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/cluster/discovery"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/cluster/recovery"
)

// Stopped is the locked directory of a stopped server. The server cannot start until Close is
// called.
type Stopped struct {
	dir  string
	lock *os.File
}

// OpenStopped locks a server's directory and fails if it is in use. If create is true, a missing
// directory is created.
func OpenStopped(dir string, create bool) (*Stopped, error) {
	if create {
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return nil, fmt.Errorf("create server directory: %w", err)
		}
	} else if _, err := os.Stat(dir); err != nil {
		return nil, fmt.Errorf("open directory %s: %w; specify a server's directory with --dir", dir, err)
	}
	lock, err := paths{dir: dir}.lock()
	if err != nil {
		return nil, err
	}
	return &Stopped{dir: dir, lock: lock}, nil
}

// Close unlocks the directory.
func (s *Stopped) Close() error { return s.lock.Close() }

// PrepareRecovery reads the state from which a cluster can be recovered. The name and address
// arguments are used only if the directory does not belong to a server yet; an empty address is
// detected automatically. For votersGone, see recovery.RecoverOptions.
func (s *Stopped) PrepareRecovery(ctx context.Context, file, name, address, version string, votersGone bool) (*recovery.Recovery, error) {
	m, err := cluster.Open(cluster.Options{Dir: s.dir})
	if err != nil && !errors.Is(err, pki.ErrSuperseded) {
		return nil, err
	}
	if fresh := m != nil && !m.Configured(); fresh && file != "" && address == "" {
		if address, err = discovery.FindAddress(ctx, ""); err != nil {
			return nil, err
		}
	}
	return recovery.PrepareRecovery(ctx, recovery.RecoverOptions{
		Dir: s.dir, File: file, ServerName: name, Address: address, Version: version, VotersGone: votersGone,
		Ports: identity.DefaultPorts(),
	})
}

// Rejoin joins the server to its cluster again after the cluster has been recovered without it.
func (s *Stopped) Rejoin(ctx context.Context, address, token, version string) (*argonv1.Server, string, error) {
	return recovery.Rejoin(ctx, s.dir, address, token, version, time.Now())
}
