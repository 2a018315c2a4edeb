package repo

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	heartbeatInterval = 10 * time.Minute
	// SessionTimeout is how long after its last heartbeat a session delays pruning. It is measured by
	// the target's clock.
	SessionTimeout = 2 * time.Hour
)

// Session tells every Prune that a backup or a restore is running. It consists of marker objects, one
// for each heartbeat, because append-only credentials cannot update an object.
type Session struct {
	repo *Repository
	id   string
	// first is the first marker. A Prune revokes the session by deleting it.
	first backend.Object
	stop  func()
}

// Begin opens a session. A job that resumes after a failure uses the same ID again. The caller must
// call Close or Suspend.
func (r *Repository) Begin(ctx context.Context, id string) (*Session, error) {
	if err := r.checkKey(ctx); err != nil { // The target may have been unmounted or replaced.
		return nil, err
	}
	s := &Session{repo: r, id: id}
	name, err := s.heartbeat(ctx)
	if err == nil {
		s.first, err = r.backend.Stat(ctx, name)
	}
	if err != nil {
		return nil, fmt.Errorf("write to the target: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	var beating sync.WaitGroup
	beating.Go(func() {
		for backoff.Sleep(ctx, heartbeatInterval) == nil {
			_, _ = s.heartbeat(ctx) // If too many fail, a prune revokes the session.
		}
	})
	s.stop = func() {
		cancel()
		beating.Wait()
	}
	return s, nil
}

func (s *Session) heartbeat(ctx context.Context) (name string, err error) {
	name = sessionsDir + "/" + s.id + "." + rand.Text()
	return name, s.repo.backend.Put(ctx, name, nil)
}

// errRevoked indicates that a prune may have deleted chunks of a running backup.
var errRevoked = errors.New("the backup's session on the target has expired")

func (s *Session) commitPrefix() string { return sessionsDir + "/" + s.id + ".commit-" }

// announceCommit writes a last marker, and then checks that no prune has given up waiting for the session.
func (s *Session) announceCommit(ctx context.Context) error {
	if err := s.repo.backend.Put(ctx, s.commitPrefix()+rand.Text(), nil); err != nil {
		return err
	}
	_, err := s.repo.backend.Stat(ctx, s.first.Name)
	if errors.Is(err, fs.ErrNotExist) {
		return errRevoked
	}
	return err
}

// Suspend leaves the session open, so that its chunks are kept for another attempt.
func (s *Session) Suspend() { s.stop() }

// Close ends the session, even if ctx is done. A marker that cannot be deleted only delays pruning.
//
// If any attempt has tried to store the manifest and it is not there, the request may still be on its
// way. The session then stays open until it expires (B2).
func (s *Session) Close(ctx context.Context) {
	s.stop()
	ctx, cancel := cleanupContext(ctx)
	defer cancel()
	sessions, _ := s.repo.sessions(ctx)
	markers := sessions[s.id]
	if _, err := s.repo.backend.Stat(ctx, manifestName(s.id)); err != nil {
		markers = slices.DeleteFunc(markers, func(o backend.Object) bool { return strings.HasPrefix(o.Name, s.commitPrefix()) })
	}
	_ = s.repo.deleteAll(ctx, markers)
}

// sessions returns the markers of each session.
func (r *Repository) sessions(ctx context.Context) (map[string][]backend.Object, error) {
	objects, err := r.objects(ctx, sessionsDir)
	sessions := map[string][]backend.Object{}
	for _, o := range objects {
		if id, _, _ := strings.Cut(path.Base(o.Name), "."); ValidID(id) {
			sessions[id] = append(sessions[id], o)
		}
	}
	return sessions, err
}

func (r *Repository) deleteAll(ctx context.Context, objects []backend.Object) error {
	return parallel(ctx, len(objects), func(ctx context.Context, i int) error { return r.backend.Delete(ctx, objects[i].Name) })
}
