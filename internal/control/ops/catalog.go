package ops

import (
	"context"
	"errors"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
)

const (
	// CatalogTimeout bounds how long a call waits for a majority of the
	// voters. A change of etcd's leader takes about a second.
	CatalogTimeout = 5 * time.Second
	// tries bounds how often a change is begun anew because others changed
	// the same records.
	tries = 20
)

// CurrentState is the catalog at or after the call's beginning.
func (p *Parts) CurrentState(ctx context.Context) (*catalog.State, error) {
	bounded, cancel := context.WithTimeout(ctx, CatalogTimeout)
	defer cancel()
	if err := p.View.Sync(bounded); err != nil {
		return nil, QuorumError(ctx, err)
	}
	return p.View.State(), nil
}

// QuorumError explains why the catalog could not be read or written.
func QuorumError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if errors.Is(err, catalog.ErrIndeterminate) {
		return Errorf(ReasonInterrupted, "%w: check the result before you try again", catalog.ErrIndeterminate)
	}
	if !errors.Is(err, context.DeadlineExceeded) && !catalog.Unavailable(err) {
		return err
	}
	return Errorf(ReasonNoQuorum, "the cluster has no quorum, so nothing can be read or changed; start the servers that are down").
		Suggest(Remedy(ActionShow, "cluster", ""), Remedy(ActionRecover, "cluster", ""))
}

// Update makes one transaction of what plan puts into it, and begins anew when
// the records that it was planned from have changed. What plan only read must
// be put as well if the change depends on it.
func (p *Parts) Update(ctx context.Context, plan func(st *catalog.State, txn *catalog.Txn) error) error {
	for range tries {
		st, err := p.CurrentState(ctx)
		if err != nil {
			return err
		}
		txn := p.Store.Txn()
		if err := plan(st, txn); err != nil {
			return err
		}
		txn.LimitGrowth(st)
		bounded, cancel := context.WithTimeout(ctx, CatalogTimeout)
		err = txn.Commit(bounded)
		cancel()
		if err == nil {
			return nil
		}
		if !errors.Is(err, catalog.ErrConflict) && !errors.Is(err, catalog.ErrNotFound) {
			return QuorumError(ctx, err)
		}
	}
	return Errorf(ReasonConflict, "the records change all the time: try again")
}

// UpdateAndRead is change, and returns the catalog as it is then.
func (p *Parts) UpdateAndRead(ctx context.Context, plan func(st *catalog.State, txn *catalog.Txn) error) (*catalog.State, error) {
	if err := p.Update(ctx, plan); err != nil {
		return nil, err
	}
	return p.CurrentState(ctx)
}

// Await looks at the catalog, from a state that has what this call changed on,
// until done says true.
func (p *Parts) Await(ctx context.Context, done func(*catalog.State) bool) (*catalog.State, error) {
	st, err := p.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	for {
		changed := p.View.Changed()
		if newer := p.View.State(); newer.Revision > st.Revision {
			st = newer
		}
		if done(st) {
			return st, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return st, ctx.Err()
		}
	}
}
