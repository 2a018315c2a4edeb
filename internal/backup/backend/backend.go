// Package backend defines the object storage on which a backup repository is built. Its subpackages
// implement it. The meaning and the encryption of the objects belong in package repo.
package backend

import (
	"context"
	"errors"
	"time"
)

// Backend stores immutable objects under slash-separated names. It is safe for concurrent use.
//
// A backend must be strongly consistent: a call observes every Put and Delete that returned before
// the call began, on any host.
type Backend interface {
	// Put stores an object atomically and durably, and does not retain data. If the name exists, Put
	// succeeds, and either object may remain.
	Put(ctx context.Context, name string, data []byte) error
	// Get returns an object's content, in buf if its capacity suffices. It returns ErrTooLarge if the
	// object has more than limit bytes, and fs.ErrNotExist if there is no such object.
	Get(ctx context.Context, name string, limit int, buf []byte) ([]byte, error)
	// Stat describes an object, or returns fs.ErrNotExist.
	Stat(ctx context.Context, name string) (Object, error)
	// List calls found for each object below dir, in any order, until found returns an error. The
	// callback may delete the object.
	List(ctx context.Context, dir string, found func(Object) error) error
	// Delete removes an object. It is not an error if the object does not exist.
	Delete(ctx context.Context, name string) error
	Close() error
}

// Locker is implemented by backends that can protect objects from deletion, even by the holder of
// the credentials.
type Locker interface {
	// PutLocked is like Put, and protects the object until the given time.
	PutLocked(ctx context.Context, name string, data []byte, until time.Time) error
	// ExtendLock protects an existing object at least until the given time.
	ExtendLock(ctx context.Context, name string, until time.Time) error
}

// Object describes a stored object.
type Object struct {
	Name string
	Size int64
	// Modified is measured by the storage server's clock.
	Modified time.Time
}

// TempDir holds the incomplete objects of backends that cannot write atomically. A prune deletes the
// old ones.
const TempDir = "tmp"

// Errors that no retry can fix. A backend also returns fs.ErrPermission for rejected credentials and
// denied operations.
var (
	ErrTooLarge = errors.New("object is too large")
	ErrFull     = errors.New("no space left on the backup target")
)
