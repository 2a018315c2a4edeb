package leadership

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

// This file decides which servers hold the whole catalog (docs/decisions/0035).

const (
	// smallCluster is the largest cluster size at which every server holds the whole catalog. In
	// such a small cluster, any server may become the next voter.
	smallCluster = 5
	// eligibilityInterval is how often a server checks whether it is eligible to become the leader.
	eligibilityInterval = 500 * time.Millisecond
)

// Member describes the local server. *cluster.Member implements it.
type Member interface {
	ID() string
	// Confined reports whether the server is denied access to the whole catalog.
	Confined() bool
	// KnownServers returns the number of servers that are known without reading the catalog.
	KnownServers() int
	// HasCatalogReplica reports whether the server has etcd data.
	HasCatalogReplica() bool
}

// Candidate takes part in leader elections on behalf of one server.
type Candidate struct {
	Member Member
	// Lead takes part in leader elections until ctx is done, and runs fn whenever this server is
	// the leader.
	Lead func(ctx context.Context, view *catalog.View, fn func(context.Context) error) error
	// SmallCluster overrides the size up to which every server holds the whole catalog. Zero selects
	// the default.
	SmallCluster int
}

// HoldsWhole reports whether this server should cache the whole catalog rather than only the
// records that concern it. st is nil before the first read.
func (c Candidate) HoldsWhole(st *catalog.State) bool {
	return c.potentialVoter(st) || st != nil && slices.Contains(st.Cluster.GetRelayIds(), c.Member.ID())
}

// potentialVoter reports whether this server is a voter or may become the next one.
func (c Candidate) potentialVoter(st *catalog.State) bool {
	if c.Member.Confined() {
		return false
	}
	small := cmp.Or(c.SmallCluster, smallCluster)
	if st == nil {
		return c.Member.KnownServers() <= small || c.Member.HasCatalogReplica()
	}
	own := st.Servers.Get(c.Member.ID())
	role := own.GetVoterRole()
	// A server that cannot find its own record needs the whole catalog to learn why the record is
	// missing.
	return own == nil || st.Servers.Len() <= small || role == argonv1.VoterRole_VOTER_ROLE_VOTER ||
		role == argonv1.VoterRole_VOTER_ROLE_LEARNER
}

// mayLead reports whether this server is eligible in the leader election.
//
// A server that has a replica of the catalog is eligible even if the records do not list it as a
// voter. This matters after a disaster recovery, when the records are out of date until there is a
// leader. A confined server is never eligible, even if it still has old etcd data, because it
// cannot read the whole catalog.
func (c Candidate) mayLead(st *catalog.State) bool {
	return !c.Member.Confined() && (c.potentialVoter(st) || c.Member.HasCatalogReplica())
}

// Run takes part in the leader election whenever this server is eligible. During that time, it
// makes the view hold the whole catalog.
func (c Candidate) Run(ctx context.Context, view *catalog.View, fn func(context.Context) error) error {
	for ctx.Err() == nil {
		if !c.mayLead(view.State()) {
			_ = backoff.Sleep(ctx, backoff.UntilNextTick(eligibilityInterval))
			continue
		}
		if err := c.leadUntil(ctx, view, fn); err != nil {
			return err
		}
	}
	return nil
}

// leadUntil takes part in the leader election until this server is no longer eligible.
func (c Candidate) leadUntil(ctx context.Context, view *catalog.View, fn func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel() // runs before Wait, so that the goroutine exits if Lead fails
	watching.Go(func() {
		defer cancel()
		for c.mayLead(view.State()) && backoff.Sleep(ctx, backoff.UntilNextTick(eligibilityInterval)) == nil {
		}
	})
	release, err := view.HoldWhole(ctx)
	if err != nil {
		return nil // ctx is done, or the server may no longer lead
	}
	defer release()
	return c.Lead(ctx, view, fn)
}
