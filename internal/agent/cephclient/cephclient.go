// Package cephclient gives this server's components a client for each Ceph store in the catalog. It
// decrypts a store's key and keeps the client's configuration file up to date.
//
// Ceph commands belong to the packages under volume/ceph.
package cephclient

import (
	"context"
	"fmt"
	"path/filepath"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

// Clients creates clients for Ceph stores. It is safe for concurrent use.
type Clients struct {
	dir     string
	catalog *catalog.Store
	view    *catalog.View
	keys    *secret.Keys
}

// New returns a Clients that writes configuration files to dir. The files contain keys, so dir should
// not survive a reboot.
func New(dir string, store *catalog.Store, view *catalog.View, keys *secret.Keys) *Clients {
	return &Clients{dir: dir, catalog: store, view: view, keys: keys}
}

// Client returns a client for the named store. It fails on a confined server, which cannot decrypt
// the store's key.
func (c *Clients) Client(ctx context.Context, name string) (*cephcli.Client, error) {
	st := c.view.State()
	store := catalog.Named(&st.Stores, name)
	if store == nil {
		return nil, fmt.Errorf("store %s: %w", name, catalog.ErrNotFound)
	}
	key, err := c.Key(ctx, store)
	if err != nil {
		return nil, err
	}
	return cephcli.New(filepath.Join(c.dir, name+".conf"), store.GetCeph(), key)
}

// Key returns a store's CephX key.
func (c *Clients) Key(ctx context.Context, store *catalogv1.Store) (string, error) {
	key, err := c.key(ctx, c.view.State(), store.GetCeph().GetKeySecret())
	if err != nil {
		return "", fmt.Errorf("read the key of store %s: %w", store.GetMeta().GetName(), err)
	}
	return string(key), nil
}

func (c *Clients) key(ctx context.Context, st *catalog.State, secretName string) (key []byte, err error) {
	s := catalog.Named(&st.Secrets, secretName)
	if s == nil { // A partial view has only the secrets of this server's workloads.
		if s, err = c.catalog.Secrets.ByName(ctx, secretName); err != nil {
			return nil, err
		}
	}
	return c.keys.Open(ctx, s, secret.Latest(s))
}
