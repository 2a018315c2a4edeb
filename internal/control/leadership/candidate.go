package leadership

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file: which servers hold the whole catalog (docs/decisions/0035).

const (
	// smallCluster is up to how many servers each holds all of it, as any may have to
	// vote next.
	smallCluster = 5
	// lookEvery is how often a server looks whether it may lead.
	lookEvery = 500 * time.Millisecond
)

// Candidate is one server's part in leader elections.
type Candidate struct {
	Member *cluster.Member
	// SmallCluster overrides the size up to which every server holds the whole catalog. Zero selects
	// the default.
	SmallCluster int
}

// HoldsWhole reports whether this server is to hold all of the catalog, and not only
// what concerns it. st is nil before anything was read.
func (c Candidate) HoldsWhole(st *catalog.State) bool {
	return c.atTheCentre(st) || st != nil && slices.Contains(st.Cluster.GetRelayIds(), c.Member.ID())
}

// atTheCentre reports whether this server votes, or may have to next.
func (c Candidate) atTheCentre(st *catalog.State) bool {
	if c.Member.Confined() {
		return false
	}
	small := cmp.Or(c.SmallCluster, smallCluster)
	if st == nil {
		return c.Member.Known() <= small || c.Member.KeepsCatalog()
	}
	own := st.Servers.Get(c.Member.ID())
	role := own.GetVoterRole()
	// The whole tells what became of a server that is not in the records any more.
	return own == nil || st.Servers.Len() <= small || role == argonv1.VoterRole_VOTER_ROLE_VOTER || role == argonv1.VoterRole_VOTER_ROLE_LEARNER
}

// mayLead reports whether this server may stand for election. The records may be
// wrong about who votes: those of a cluster that was recovered are, until one leads.
// A confined server cannot read the whole catalog, even if it still has etcd's data from before.
func (c Candidate) mayLead(st *catalog.State) bool {
	return !c.Member.Confined() && (c.atTheCentre(st) || c.Member.KeepsCatalog())
}

// Run stands for election while this server may lead, and has it hold all of the
// catalog for that long.
func (c Candidate) Run(ctx context.Context, view *catalog.View, fn func(context.Context) error) error {
	for ctx.Err() == nil {
		if !c.mayLead(view.State()) {
			_ = backoff.Sleep(ctx, backoff.OnBeat(lookEvery))
			continue
		}
		if err := c.leadUntil(ctx, view, fn); err != nil {
			return err
		}
	}
	return nil
}

// leadUntil stands for election until the server may not lead any more.
func (c Candidate) leadUntil(ctx context.Context, view *catalog.View, fn func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var looking sync.WaitGroup
	defer looking.Wait()
	looking.Go(func() {
		defer cancel()
		for c.mayLead(view.State()) && backoff.Sleep(ctx, backoff.OnBeat(lookEvery)) == nil {
		}
	})
	release, err := view.HoldWhole(ctx)
	if err != nil {
		return nil // ctx has ended, or the server may not lead any more
	}
	defer release()
	return c.Member.Election.Lead(ctx, fn)
}
