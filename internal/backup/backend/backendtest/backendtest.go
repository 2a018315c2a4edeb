// Package backendtest provides the conformance suite for backup backends, and starts S3 and SFTP servers
// on loopback for tests.
package backendtest

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/argon-cluster/argon/internal/backup/backend"
)

// Run checks that an empty backend fulfills the contract of backend.Backend.
func Run(t *testing.T, b backend.Backend) {
	t.Run("empty location", func(t *testing.T) { expectMissing(t, b, "config") })
	must(t, b.Put(t.Context(), "config", nil))
	t.Run("round trip", func(t *testing.T) { testRoundTrip(t, b) })
	t.Run("concurrent puts", func(t *testing.T) { testConcurrentPuts(t, b) })
	t.Run("list", func(t *testing.T) { testList(t, b) })
}

// Random returns incompressible data.
func Random(size int) []byte {
	data := make([]byte, size)
	rand.Read(data)
	return data
}

// Names returns the sorted names of the objects below dir.
func Names(t testing.TB, b backend.Backend, dir string) (names []string) {
	t.Helper()
	must(t, b.List(t.Context(), dir, func(o backend.Object) error {
		names = append(names, o.Name)
		return nil
	}))
	slices.Sort(names)
	return names
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func expectMissing(t *testing.T, b backend.Backend, name string) {
	t.Helper()
	_, getErr := b.Get(t.Context(), name, 1, nil)
	_, statErr := b.Stat(t.Context(), name)
	if !errors.Is(getErr, fs.ErrNotExist) || !errors.Is(statErr, fs.ErrNotExist) {
		t.Errorf("missing object %s: Get: %v; Stat: %v", name, getErr, statErr)
	}
	if names := Names(t, b, name); len(names) > 0 {
		t.Errorf("missing directory %s has the objects %q", name, names)
	}
	must(t, b.Delete(t.Context(), name))
}

func testRoundTrip(t *testing.T, b backend.Backend) {
	for _, size := range []int{0, 1, 32 << 10, 1<<20 + 49} {
		ctx, name, want := t.Context(), fmt.Sprint("chunks/00/", size), Random(size)
		buf := bytes.Clone(want)
		must(t, b.Put(ctx, name, buf))
		clear(buf)
		if got, err := b.Get(ctx, name, size, buf); err != nil || !bytes.Equal(got, want) || !bytes.Equal(buf, want) {
			t.Errorf("Get(%s) did not return the content in the buffer: %v", name, err)
		}
		if _, err := b.Get(ctx, name, max(0, size-1), nil); size > 0 && !errors.Is(err, backend.ErrTooLarge) {
			t.Errorf("Get(%s) above the limit: %v", name, err)
		}
		if o, err := b.Stat(ctx, name); err != nil || o.Name != name || o.Size != int64(size) || o.Modified.IsZero() {
			t.Errorf("Stat(%s) = %v, %v", name, o, err)
		}
		must(t, b.Delete(ctx, name))
		expectMissing(t, b, name)
	}
}

func testConcurrentPuts(t *testing.T, b backend.Backend) {
	const name, size = "new/directory/object", 100_000
	var g errgroup.Group
	for i := range byte(16) {
		g.Go(func() error { return b.Put(t.Context(), name, bytes.Repeat([]byte{i}, size)) })
	}
	must(t, g.Wait())
	if got, err := b.Get(t.Context(), name, size, nil); err != nil || bytes.Count(got, got[:1]) != size {
		t.Errorf("the object is not the content of a single Put: %v", err)
	}
	if names := Names(t, b, backend.TempDir); len(names) > 0 {
		t.Errorf("leftover temporary objects: %q", names)
	}
}

func testList(t *testing.T, b backend.Backend) {
	ctx, want := t.Context(), []string{"list/a/1", "list/a/2", "list/b/1", "list/c"}
	for _, name := range append(want, "listing/other") {
		must(t, b.Put(ctx, name, []byte(name)))
	}
	if got := Names(t, b, "list"); !slices.Equal(got, want) {
		t.Errorf("listed %q, want %q", got, want)
	}
	calls, stop := 0, errors.New("stop")
	if err := b.List(ctx, "list", func(backend.Object) error { calls++; return stop }); !errors.Is(err, stop) || calls != 1 {
		t.Errorf("List returned %v after %d failed callbacks", err, calls)
	}
	must(t, b.List(ctx, "list", func(o backend.Object) error {
		if o.Size != int64(len(o.Name)) || o.Modified.IsZero() {
			t.Errorf("listed %v", o)
		}
		return b.Delete(ctx, o.Name)
	}))
	if names := Names(t, b, "list"); len(names) > 0 {
		t.Errorf("listed deleted objects: %q", names)
	}
}
