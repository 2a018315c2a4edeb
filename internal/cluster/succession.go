package cluster

import (
	"context"
	"path/filepath"
)

// noteSuperseded records on disk that the cluster has been recovered without this server, and
// returns the corresponding error.
func (m *Member) noteSuperseded() error {
	id := m.currentIdentity()
	if err := m.dir.Write(filepath.Base(m.dir.SupersededFile()), nil, 0o600); err != nil {
		return err
	}
	return m.dir.CheckSuperseded(&id)
}

// WatchSuccession blocks until a peer shows that the cluster has been recovered without this
// server, and then returns ErrSuperseded. It returns nil when ctx is done.
func (m *Member) WatchSuccession(ctx context.Context) error {
	p, err := m.activeSession()
	if err != nil {
		return err
	}
	select {
	case <-p.Credentials.Superseded.Done:
		return m.noteSuperseded()
	case <-ctx.Done():
		return nil
	}
}
