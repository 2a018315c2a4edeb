package target_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/backendtest"
	"github.com/argon-cluster/argon/internal/backup/backend/memory"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/backup/target"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func expectError(t *testing.T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got error %v, want %v", err, want)
	}
}

func open(t testing.TB, at backendtest.Target) backend.Backend {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	b, err := target.Open(ctx, at.Spec, at.Credentials)
	must(t, err)
	t.Cleanup(func() { must(t, b.Close()) })
	return b
}

func expectOpenError(t *testing.T, at backendtest.Target, want string) {
	t.Helper()
	_, err := target.Open(t.Context(), at.Spec, at.Credentials)
	if err == nil || errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("Open: got %v, want %q without the credentials", err, want)
	}
}

func create(t *testing.T, b backend.Backend) (*repo.Repository, repo.Key) {
	t.Helper()
	key := repo.NewKey()
	_, err := repo.Open(t.Context(), b, key)
	expectError(t, err, repo.ErrNoRepository)
	r, err := repo.Create(t.Context(), b, key)
	must(t, err)
	return r, key
}

func backUp(t *testing.T, r *repo.Repository, data []byte, lock time.Duration) (id string, err error) {
	ctx, id := t.Context(), strings.ToLower(ulid.Make().String())
	session, err := r.Begin(ctx, id)
	must(t, err)
	defer session.Close(ctx)
	w, err := session.NewWriter(ctx, repo.WriteOptions{Lock: lock})
	must(t, err)
	blob, err := w.WriteStream(ctx, bytes.NewReader(data))
	if err != nil {
		return "", err
	}
	return id, w.Commit(ctx, &argonv1.Backup{Items: []*argonv1.BackupItem{{Blob: blob}}}, &catalogv1.BackupDefinition{})
}

// backUpRandom makes a backup of three chunks.
func backUpRandom(t *testing.T, r *repo.Repository, lock time.Duration) (id string, data []byte) {
	t.Helper()
	data = backendtest.Random(3 << 20)
	id, err := backUp(t, r, data, lock)
	must(t, err)
	return id, data
}

func expectRestore(t *testing.T, r *repo.Repository, id string, want []byte) {
	t.Helper()
	b, err := r.Get(t.Context(), id)
	must(t, err)
	blob, err := r.OpenBlob(t.Context(), b.GetItems()[0].GetBlob())
	must(t, err)
	if got, err := io.ReadAll(blob.Reader(t.Context())); err != nil || !bytes.Equal(got, want) {
		t.Fatalf("the restored data differs: %v", err)
	}
}

func expectPrune(t *testing.T, r *repo.Repository, id string) {
	t.Helper()
	if result, err := r.Prune(t.Context(), repo.PruneOptions{Remove: []string{id}}); err != nil || result.FreedBytes < 3<<20 {
		t.Fatalf("Prune = %+v, %v; want three chunks freed", result, err)
	}
}

func TestMemory(t *testing.T) { backendtest.Run(t, &memory.Backend{}) }

// testTarget runs the tests that apply to every kind of target.
func testTarget(t *testing.T, empty func(*testing.T) backendtest.Target) {
	t.Run("conformance", func(t *testing.T) { backendtest.Run(t, open(t, empty(t))) })
	t.Run("foreign files", func(t *testing.T) {
		b := open(t, empty(t))
		for _, name := range []string{"config", "backups/.DS_Store", "backups/@eaDir/a", "backups/a"} {
			must(t, b.Put(t.Context(), name, nil))
		}
		if got := backendtest.Names(t, b, "backups"); !slices.Equal(got, []string{"backups/a"}) {
			t.Errorf("listed %q", got)
		}
	})
	t.Run("back up, prune and restore", func(t *testing.T) {
		r, _ := create(t, open(t, empty(t)))
		old, _ := backUpRandom(t, r, 0)
		id, data := backUpRandom(t, r, 0)
		expectPrune(t, r, old)
		expectRestore(t, r, id, data)
	})
}

func testNetworkFaults(t *testing.T, at backendtest.Target) {
	b := open(t, at)
	r, _ := create(t, b)
	cut := func(after int64, transfer func()) {
		at.Proxy.CutAfter.Store(after)
		if transfer(); at.Proxy.CutAfter.Load() > 0 {
			t.Fatalf("the connection was not cut after %d bytes", after)
		}
	}
	var id string
	var data []byte
	cut(1500_000, func() { id, data = backUpRandom(t, r, 0) })
	cut(1500_000, func() { expectRestore(t, r, id, data) })
	want := backendtest.Names(t, b, "chunks")
	for _, after := range []int64{1, 300, 1000, 2000} {
		cut(after, func() {
			if got := backendtest.Names(t, b, "chunks"); !slices.Equal(got, want) {
				t.Errorf("cut after %d bytes: listed %q, want %q", after, got, want)
			}
		})
	}
	at.Proxy.Discard.Store(true)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	expectError(t, b.List(ctx, "chunks", nil), context.DeadlineExceeded)
}

// testAppendOnly requires credentials that cannot delete.
func testAppendOnly(t *testing.T, at backendtest.Target) {
	r, _ := create(t, open(t, at))
	id, data := backUpRandom(t, r, 0)
	backUpRandom(t, r, 0)
	expectError(t, r.Remove(t.Context(), id), fs.ErrPermission)
	expectRestore(t, r, id, data)
}
