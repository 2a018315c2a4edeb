package repo

import (
	"slices"
	"testing"

	"github.com/argon-cluster/argon/internal/backup/backend"
)

type closeRecorder struct {
	backend.Backend
	closed func()
}

func (c closeRecorder) Close() error {
	c.closed()
	return nil
}

// Each open repository holds about 10 MB, and possibly a connection with credentials that have been replaced.
func TestPoolClosesReplacedVersions(t *testing.T) {
	var pool Pool
	defer pool.Close()
	var closed []string
	acquire := func(name, version string) (release func()) {
		_, release, err := pool.Acquire(name, version, func() (*Repository, error) {
			return &Repository{backend: closeRecorder{closed: func() { closed = append(closed, name+version) }}}, nil
		})
		if err != nil {
			t.Fatal(err)
		}
		return release
	}
	acquire("a", "1")()
	acquire("b", "1")()
	defer acquire("a", "2")()
	acquire("a", "3")()
	if !slices.Equal(closed, []string{"a1"}) {
		t.Errorf("closed %v, want only the unused earlier version", closed)
	}
}
