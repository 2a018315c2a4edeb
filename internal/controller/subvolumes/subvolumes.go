// Package subvolumes holds the leader's loops for shares in Ceph stores. One loop makes the subvolumes
// match their records, and the other evicts the clients of instances that are gone.
//
// The Ceph commands belong in volume/ceph/cephfs, and changes to the desired state in resource/shares.
package subvolumes

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephfs"
)

const (
	stepTimeout = 2 * time.Minute
	retryPause  = 3 * time.Second
	// parallelSteps is the number of shares in one store that are changed at once.
	parallelSteps = 4
)

// Leader runs the loops. All fields are required.
type Leader struct {
	Store *catalog.Store
	View  *catalog.View
	// Client returns a client for the named store.
	Client func(ctx context.Context, store string) (*cephcli.Client, error)
	// Lost returns the servers that are considered failed, by ID.
	Lost func() map[string]time.Time
	// FailingOver reports whether a store may still send requests to daemons on the lost servers.
	FailingOver func(s *catalogv1.Store, lost map[string]time.Time) bool
	Log         *slog.Logger
}

// Run runs the loops until ctx is done. Each store has its own loops, so an unreachable store does not
// delay the others.
func (l Leader) Run(ctx context.Context) error {
	var loops sync.WaitGroup
	defer loops.Wait()
	stops := map[string]context.CancelFunc{}
	for {
		changed := l.View.ChangedAmong(catalog.KindStore)
		st := l.View.State()
		for id, stop := range stops {
			if !st.Stores.Has(id) {
				stop()
				delete(stops, id)
			}
		}
		for id, store := range st.Stores.All() {
			if stops[id] == nil {
				ctx, stop := context.WithCancel(ctx)
				stops[id] = stop
				loops.Go(func() { l.reconcileLoop(ctx, store.GetMeta().GetName()) })
				loops.Go(func() { l.evictLoop(ctx, store.GetMeta().GetName()) })
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// reconcileLoop advances the subvolumes in a store until ctx is done.
func (l Leader) reconcileLoop(ctx context.Context, store string) {
	for ctx.Err() == nil {
		changed := l.View.ChangedAmong(catalog.KindApp, catalog.KindMachine)
		st := l.View.State()
		steps := panics.NewGroup()
		steps.SetLimit(parallelSteps)
		for app := range st.SharesIn(store) {
			if next := nextStep(st, app); next != nil {
				steps.Go(func() error { return l.perform(ctx, app, next) })
			}
		}
		if failed := steps.Wait(); failed != nil {
			l.Log.Debug("failed to update subvolumes; retrying", "store", store, "err", failed)
			_ = backoff.Sleep(ctx, retryPause) // the loop checks ctx
			continue
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// A step changes a subvolume in Ceph. It returns the function that records its success.
type step func(context.Context, cephfs.Subvolume) (record func(*argonv1.Subvolume), err error)

// perform performs a step, and records the result in the share.
func (l Leader) perform(ctx context.Context, app *catalogv1.App, do step) error {
	bounded, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	var record func(*argonv1.Subvolume)
	client, failure := l.Client(bounded, app.GetSubvolume().GetStore())
	if failure == nil {
		record, failure = do(bounded, cephfs.Subvolume{Client: client, ShareID: app.GetMeta().GetId()})
	}
	if failure != nil {
		problem := fieldlimit.Truncate(failure.Error())
		if problem == app.GetSubvolume().GetProblem() {
			return failure
		}
		record = func(s *argonv1.Subvolume) { s.Problem = problem }
	}
	_, err := l.Store.Apps.Update(ctx, app.GetMeta().GetId(), func(app *catalogv1.App) error {
		app.Subvolume.Problem = ""
		record(app.GetSubvolume())
		return nil
	})
	return errors.Join(failure, err, l.View.Sync(ctx)) // a stale view would repeat the step
}

// nextStep returns the step that a share's subvolume needs, or nil.
func nextStep(st *catalog.State, app *catalogv1.App) step {
	want := app.GetSubvolume()
	switch {
	case want.GetReleased():
		return nil
	case app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED:
		for range st.InstancesOf(app.GetMeta().GetId()) {
			return nil // the file server stops first
		}
		return remove
	case want.GetPath() == "":
		return create(want)
	case want.GetQuotaBytes() != desiredQuota(want):
		return resize(desiredQuota(want))
	}
	// Removals come first, because a snapshot may fail for as long as there are too many.
	if i := slices.IndexFunc(want.GetSnapshots(), (*argonv1.SubvolumeSnapshot).GetRemoving); i >= 0 {
		return removeSnapshot(want.GetSnapshots()[i].GetName())
	}
	for _, s := range want.GetSnapshots() {
		if !s.GetTaken() {
			return takeSnapshot(s.GetName())
		}
	}
	if !want.GetLayoutProtected() { // An earlier version created the subvolume.
		return protectLayout
	}
	return nil
}

// desiredQuota lifts the quota during a restore. Ceph enforces quotas with a delay, so the files in a
// backup can exceed their share's size.
func desiredQuota(v *argonv1.Subvolume) uint64 {
	if v.GetBackupJobId() != "" {
		return 1 << 50
	}
	return v.GetSizeBytes()
}

func create(want *argonv1.Subvolume) step {
	return func(ctx context.Context, v cephfs.Subvolume) (_ func(*argonv1.Subvolume), err error) {
		if want.GetSourceShareId() == "" {
			err = v.Create(ctx)
		} else {
			err = v.Clone(ctx, want.GetSourceShareId(), want.GetSourceSnapshot())
		}
		if err != nil {
			return nil, err
		}
		if err := v.SetQuota(ctx, desiredQuota(want)); err != nil {
			return nil, err
		}
		path, err := v.Authorize(ctx)
		return func(s *argonv1.Subvolume) {
			s.Path, s.QuotaBytes, s.SourceShareId, s.SourceSnapshot = path, desiredQuota(want), "", ""
			s.LayoutProtected = true
		}, err
	}
}

func protectLayout(ctx context.Context, v cephfs.Subvolume) (func(*argonv1.Subvolume), error) {
	_, err := v.Authorize(ctx)
	return func(s *argonv1.Subvolume) { s.LayoutProtected = true }, err
}

func resize(bytes uint64) step {
	return func(ctx context.Context, v cephfs.Subvolume) (func(*argonv1.Subvolume), error) {
		return func(s *argonv1.Subvolume) { s.QuotaBytes = bytes }, v.SetQuota(ctx, bytes)
	}
}

func takeSnapshot(name string) step {
	return func(ctx context.Context, v cephfs.Subvolume) (func(*argonv1.Subvolume), error) {
		return func(s *argonv1.Subvolume) {
			for _, snapshot := range s.GetSnapshots() {
				snapshot.Taken = snapshot.GetTaken() || snapshot.GetName() == name
			}
		}, v.TakeSnapshot(ctx, name)
	}
}

func removeSnapshot(name string) step {
	return func(ctx context.Context, v cephfs.Subvolume) (func(*argonv1.Subvolume), error) {
		return func(s *argonv1.Subvolume) {
			s.Snapshots = slices.DeleteFunc(s.Snapshots, func(s *argonv1.SubvolumeSnapshot) bool { return s.GetName() == name })
		}, v.RemoveSnapshot(ctx, name)
	}
}

func remove(ctx context.Context, v cephfs.Subvolume) (func(*argonv1.Subvolume), error) {
	return func(s *argonv1.Subvolume) { s.Released = true }, v.Remove(ctx)
}
