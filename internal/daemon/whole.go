package daemon

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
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

// holdsWhole reports whether this server is to hold all of the catalog, and not only
// what concerns it. st is nil before anything was read.
func (s *server) holdsWhole(st *catalog.State) bool {
	return s.atTheCentre(st) || st != nil && slices.Contains(st.Cluster.GetRelayIds(), s.member.ID())
}

// atTheCentre reports whether this server votes, or may have to next.
func (s *server) atTheCentre(st *catalog.State) bool {
	if s.member.Confined() {
		return false
	}
	small := cmp.Or(s.smallCluster, smallCluster)
	if st == nil {
		return s.member.Known() <= small || s.member.KeepsCatalog()
	}
	own := st.Servers.Get(s.member.ID())
	role := own.GetVoterRole()
	// The whole tells what became of a server that is not in the records any more.
	return own == nil || st.Servers.Len() <= small || role == argonv1.VoterRole_VOTER_ROLE_VOTER || role == argonv1.VoterRole_VOTER_ROLE_LEARNER
}

// mayLead reports whether this server may stand for election. The records may be
// wrong about who votes: those of a cluster that was recovered are, until one leads.
// A confined server cannot read the whole catalog, even if it still has etcd's data from before.
func (s *server) mayLead(st *catalog.State) bool {
	return !s.member.Confined() && (s.atTheCentre(st) || s.member.KeepsCatalog())
}

// leadWhole stands for election while this server may lead, and has it hold all of the
// catalog for that long.
func (s *server) leadWhole(ctx context.Context, view *catalog.View, fn func(context.Context) error) error {
	for ctx.Err() == nil {
		if !s.mayLead(view.State()) {
			_ = backoff.Sleep(ctx, backoff.OnBeat(lookEvery))
			continue
		}
		if err := s.leadUntil(ctx, view, fn); err != nil {
			return err
		}
	}
	return nil
}

// leadUntil stands for election until the server may not lead any more.
func (s *server) leadUntil(ctx context.Context, view *catalog.View, fn func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var looking sync.WaitGroup
	defer looking.Wait()
	looking.Go(func() {
		defer cancel()
		for s.mayLead(view.State()) && backoff.Sleep(ctx, backoff.OnBeat(lookEvery)) == nil {
		}
	})
	release, err := view.HoldWhole(ctx)
	if err != nil {
		return nil // ctx has ended, or the server may not lead any more
	}
	defer release()
	return s.member.Election.Lead(ctx, fn)
}
