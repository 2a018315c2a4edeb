package resource

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// maxUpdateAttempts bounds how often Update tries a transaction that conflicts with concurrent
	// changes.
	maxUpdateAttempts = 20
	conflictBackoff   = 20 * time.Millisecond
)

// CurrentState returns a catalog state that is at least as recent as the start of the call. It
// resolves names in the operation's project, and fails if a pinned object was replaced (see Pin).
func (env *Env) CurrentState(ctx context.Context) (*catalog.State, error) {
	bounded, cancel := env.Store.WithTimeout(ctx)
	defer cancel()
	if err := env.View.Sync(bounded); err != nil {
		return nil, QuorumError(ctx, err)
	}
	st := env.CachedState(ctx)
	if err := checkPins(ctx, st); err != nil {
		return nil, err
	}
	return st, nil
}

// CachedState is like CurrentState, but does not wait for the latest changes or check pins.
func (env *Env) CachedState(ctx context.Context) *catalog.State {
	return env.View.State().In(ProjectFrom(ctx))
}

// QuorumError converts an error from reading or writing the catalog to an API error.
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
	return Errorf(ReasonNoQuorum,
		"the cluster has no quorum, so nothing can be read or changed; "+
			"start the servers that are down, or repair the network between them").
		Suggest(Remedy(ActionShow, "cluster", ""), Remedy(ActionRecover, "cluster", ""))
}

// prepare builds a transaction, and checks that the caller may commit it.
func (env *Env) prepare(ctx context.Context, st *catalog.State, plan func(*catalog.State, *catalog.Txn) error) (*catalog.Txn, error) {
	admin, txn := IsClusterAdmin(ctx, st), env.Store.TxnOn(st)
	txn.OnWrite(func(r catalog.Record, created bool) {
		if created && !admin {
			restrict(r)
		}
		recordGrants(st, r, admin)
	})
	if err := plan(st, txn); err != nil {
		return nil, err
	}
	return txn, admit(st, txn, admin)
}

// Preview is like Update, but commits nothing. It returns the state that the transaction would produce.
func (env *Env) Preview(ctx context.Context, st *catalog.State, plan func(*catalog.State, *catalog.Txn) error) (*catalog.State, error) {
	txn, err := env.prepare(ctx, st, plan)
	if err != nil {
		return nil, err
	}
	next, _ := txn.Preview(st)
	return next, nil
}

// Update calls the "plan" function to build a transaction, and commits it. If any record in the
// transaction has changed in the meantime, Update calls the function again. Only changes to records
// in the transaction are detected. The function must therefore also add any record that it depends
// on but does not change.
func (env *Env) Update(ctx context.Context, plan func(st *catalog.State, txn *catalog.Txn) error) error {
	return env.UpdateOrValidate(ctx, false, plan)
}

// UpdateOrValidate is like Update. If validateOnly is set, it returns the same errors but changes nothing.
func (env *Env) UpdateOrValidate(
	ctx context.Context, validateOnly bool, plan func(*catalog.State, *catalog.Txn) error,
) error {
	for attempt := range maxUpdateAttempts {
		// Spread out callers that contend for one record, such as a project with a quota.
		if attempt > 1 {
			if err := backoff.Sleep(ctx, rand.N(time.Duration(attempt)*conflictBackoff)); err != nil {
				return err
			}
		}
		st, err := env.CurrentState(ctx)
		if err != nil {
			return err
		}
		txn, err := env.prepare(ctx, st, plan)
		if err != nil {
			return err
		}
		txn.LimitGrowth(st)
		if validateOnly {
			txn.DryRun()
		}
		bounded, cancel := env.Store.WithTimeout(ctx)
		err = txn.Commit(bounded)
		interrupted := bounded.Err() != nil || errors.Is(err, catalog.ErrIndeterminate)
		if !validateOnly && (err == nil || interrupted) { // An interrupted commit may have succeeded.
			EffectsOf(ctx).Committed.Store(true)
		}
		cancel()
		if err == nil {
			return nil
		}
		if !errors.Is(err, catalog.ErrConflict) && !errors.Is(err, catalog.ErrNotFound) {
			return QuorumError(ctx, err)
		}
	}
	return Errorf(ReasonConflict, "too many conflicts with concurrent changes: try again")
}

// UpdateAndRead calls Update and returns the resulting catalog state.
func (env *Env) UpdateAndRead(ctx context.Context, plan func(st *catalog.State, txn *catalog.Txn) error) (*catalog.State, error) {
	if err := env.Update(ctx, plan); err != nil {
		return nil, err
	}
	return env.CurrentState(ctx)
}

// Await waits until the "done" function returns true for a catalog state. The first state that it
// checks includes the changes that the current API call has already made. The function must find its
// records by ID. Await ignores pins, because a name may be reused as soon as its object is removed.
func (env *Env) Await(ctx context.Context, done func(*catalog.State) bool) (*catalog.State, error) {
	st, err := env.CurrentState(withoutPins(ctx))
	if err != nil {
		return nil, err
	}
	for {
		changed := env.View.Changed()
		if newer := env.CachedState(ctx); newer.Revision > st.Revision {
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
