// Package memory implements an in-memory backup backend for tests and fuzzing.
package memory

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/backup/backend"
)

// Backend implements backend.Backend. The zero value is empty and ready to use.
type Backend struct {
	objects sync.Map // name to object
}

type object struct {
	backend.Object
	data []byte
}

// Put implements backend.Backend. It replaces an existing object.
func (b *Backend) Put(_ context.Context, name string, data []byte) error {
	b.objects.Store(name, object{backend.Object{Name: name, Size: int64(len(data)), Modified: time.Now()}, bytes.Clone(data)})
	return nil
}

func (b *Backend) load(name string) (object, error) {
	o, ok := b.objects.Load(name)
	if !ok {
		return object{}, fmt.Errorf("%s: %w", name, fs.ErrNotExist)
	}
	return o.(object), nil
}

// Get implements backend.Backend.
func (b *Backend) Get(_ context.Context, name string, limit int, buf []byte) ([]byte, error) {
	o, err := b.load(name)
	if len(o.data) > limit {
		return nil, backend.ErrTooLarge
	}
	return append(buf[:0], o.data...), err
}

// Stat implements backend.Backend.
func (b *Backend) Stat(_ context.Context, name string) (backend.Object, error) {
	o, err := b.load(name)
	return o.Object, err
}

// List implements backend.Backend. It lists the objects in name order.
func (b *Backend) List(_ context.Context, dir string, found func(backend.Object) error) error {
	var list []backend.Object
	for name, o := range b.objects.Range {
		if strings.HasPrefix(name.(string), dir+"/") {
			list = append(list, o.(object).Object)
		}
	}
	slices.SortFunc(list, func(a, b backend.Object) int { return cmp.Compare(a.Name, b.Name) })
	for _, o := range list {
		if err := found(o); err != nil {
			return err
		}
	}
	return nil
}

// Delete implements backend.Backend.
func (b *Backend) Delete(_ context.Context, name string) error {
	b.objects.Delete(name)
	return nil
}

// Close implements backend.Backend.
func (*Backend) Close() error { return nil }
