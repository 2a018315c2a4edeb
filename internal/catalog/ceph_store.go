package catalog

import (
	"context"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// DeployedStore returns the store whose daemons run on the cluster's servers, or nil. There is at
// most one, because monitors have fixed ports.
func (st *State) DeployedStore() *argonv1.Store {
	for s := range st.Stores.Values() {
		if s.GetDeployment() != nil {
			return s
		}
	}
	return nil
}

// StoreWithKey returns the store whose CephX key is in the named secret, or nil.
func (st *State) StoreWithKey(secret string) *argonv1.Store {
	for s := range st.Stores.Values() {
		if s.GetCeph().GetKeySecret() == secret {
			return s
		}
	}
	return nil
}

// ChangeStore applies change to the current record of a store, and returns the result. It writes the
// record only if it differs, because every server receives it. change may be called more than once.
func (s *Store) ChangeStore(ctx context.Context, id string, change func(*argonv1.Store)) (*argonv1.Store, error) {
	return s.Stores.Update(ctx, id, func(next *argonv1.Store) error {
		old := proto.CloneOf(next)
		if change(next); proto.Equal(old, next) {
			return ErrUnchanged
		}
		return nil
	})
}
