package membership

import (
	"cmp"
	"context"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// LeadRelays runs on the leader until ctx is done. It chooses the servers that relay the catalog to
// other servers in a large cluster (docs/decisions/0055). The number of relays depends on the
// cluster's size, and the "least" argument sets its minimum.
func (m *Manager) LeadRelays(ctx context.Context, view *catalog.View, least int) error {
	p, err := m.Session()
	if err != nil {
		return err
	}
	errLog := loop.ErrorLog{Log: m.Log, Message: "failed to update the list of catalog relay servers; retrying"}
	l := m.newVoterLeader(p, view)
	// Relays are trusted, so a confined server cannot be one.
	l.ineligible = func(s *argonv1.Server) bool { return record.LacksRole(s, record.RoleVote) || s.GetMemberId() != 0 }
	for ctx.Err() == nil {
		if st := view.State(); st != nil {
			current := st.Cluster.GetRelayIds()
			next := planRelays(l.candidates(st), current, least, record.VoterGrace(st.Cluster.GetSettings()))
			if !slices.Equal(next, current) {
				_, err := p.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) { c.RelayIds = next })
				if !errLog.Report(ctx, err) {
					m.Log.Info("changed relays", "servers", next)
				}
			}
		}
		_ = backoff.Sleep(ctx, voterTick)
	}
	return nil
}

// planRelays returns the desired relays. Existing relays are kept if possible, because a new one
// must read the whole catalog. New relays are spread across zones as far as possible.
func planRelays(servers []candidate, current []string, least int, grace time.Duration) (next []string) {
	wanted := max(least, catalog.DesiredRelays(len(servers)))
	var zones []string
	var free []candidate
	for _, s := range servers {
		switch {
		case s.ineligible:
		case slices.Contains(current, s.id) && s.downFor < grace && len(next) < wanted:
			next, zones = append(next, s.id), append(zones, s.zone)
		case s.downFor == 0:
			free = append(free, s)
		}
	}
	for len(next) < wanted && len(free) > 0 {
		best := slices.MinFunc(free, func(a, b candidate) int {
			return cmp.Compare(record.Crowding(a.zone, zones), record.Crowding(b.zone, zones))
		})
		next, zones = append(next, best.id), append(zones, best.zone)
		free = slices.DeleteFunc(free, func(s candidate) bool { return s == best })
	}
	slices.Sort(next)
	return next
}
