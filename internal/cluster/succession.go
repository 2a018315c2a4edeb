package cluster

import (
	"context"
	"path/filepath"
)

// noteSuperseded keeps that, and says it.
func (m *Member) noteSuperseded() error {
	id := m.about()
	if err := m.dir.Write(filepath.Base(m.dir.SupersededFile()), nil, 0o600); err != nil {
		return err
	}
	return m.dir.CheckSuperseded(&id)
}

// WatchSuccession waits until this server meets one of a later incarnation of its
// cluster, and returns ErrSuperseded then; or until ctx ends.
func (m *Member) WatchSuccession(ctx context.Context) error {
	p, err := m.running()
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
