package controller

import (
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file decides when a server without a lease gets time to reclaim its frozen workloads before
// they fail over (docs/decisions/0081). Fencing never depends on these decisions.

const (
	// maxGracePeriods limits the number of grace periods for which the failover of one server is
	// delayed while the cluster has quorum.
	maxGracePeriods = 10
	// An expiry is a mass expiry if it affects at least minMassExpiry servers, and more than one in
	// massExpiryRatio.
	minMassExpiry, massExpiryRatio = 3, 4
)

// GracePeriod returns how long servers have to regain their leases after an outage. It is longer in
// a large cluster, whose servers spread their retries over more time.
func GracePeriod(st *catalog.State) time.Duration {
	return catalog.ScaleTimeout(2*leaseTime(st), st.Servers.Len())
}

// signals holds the inputs to an Observation that are not in the catalog.
type signals struct {
	// leasedSince is the time since which the observer's own server has held its lease without a
	// lapse, or zero if that is unknown. A lapse is how the observer notices a control plane outage,
	// which need not change the etcd leader or remove any lease.
	leasedSince time.Time
	// late lists the servers whose leases are about to expire.
	late []string
	// answering holds the late servers that respond on their API port.
	answering map[string]bool
	// failedLeader is the server that was the etcd leader of a working cluster until just now. It is not late from an outage.
	failedLeader string
}

// absence describes a server that has no lease.
type absence struct {
	// since is when the server was first seen without a lease.
	since time.Time
	// leased is when the server's last lease was first seen, or zero if none was seen.
	leased time.Time
}

func (o Observation) absenceOf(serverID string, now time.Time) absence {
	if a, known := o.absent[serverID]; known {
		return a
	}
	return absence{since: now, leased: o.leases[serverID].at}
}

// grace is the latest cluster-wide grace period.
type grace struct {
	began, until time.Time
	// outageEnd is when the latest control plane outage ended.
	outageEnd time.Time
}

// extend makes the grace period last at least until the given time, and starts a new one if it has
// ended.
func (g *grace) extend(now, until time.Time) {
	if !until.After(now) {
		return
	}
	if !now.Before(g.until) {
		g.began = now
	}
	g.until = later(g.until, until)
}

// covers reports whether an absent server is within a grace period. A server that is answering gets
// one more period, counted from the end of its lease or of the cluster-wide grace period.
func (g grace) covers(a absence, answering bool, period time.Duration, now time.Time) bool {
	until := g.until
	if answering {
		until = later(until, a.since).Add(period)
	}
	return now.Before(until) && now.Before(later(a.since, g.outageEnd).Add(maxGracePeriods*period))
}

// nextGrace returns the cluster-wide grace period for the observation that follows o.
func (o Observation) nextGrace(next Observation, st *catalog.State, now time.Time, sig signals) grace {
	g, period := o.grace, GracePeriod(st)
	if now.Before(g.until) && o.anyReturned(next) || o.massExpiry(next, st, now, sig.late) {
		g.extend(now, now.Add(period))
	}
	g.outageEnd = sig.leasedSince
	g.extend(now, g.outageEnd.Add(period))
	return g
}

// anyReturned reports whether a server has acquired its first lease of the current grace period
// between o and next. Later leases do not count, so a flapping server cannot prolong the period.
func (o Observation) anyReturned(next Observation) bool {
	for id, lease := range next.leases {
		before, had := o.leases[id]
		if had && before.version == lease.version {
			continue
		}
		if later(before.at, o.absent[id].leased).Before(o.grace.began) {
			return true
		}
	}
	return false
}

// massExpiry reports whether a lease has expired between o and next together with many others, and
// the failure of a zone does not explain that. Late servers count, because etcd revokes leases in
// batches.
func (o Observation) massExpiry(next Observation, st *catalog.State, now time.Time, late []string) bool {
	var affected []string
	expired := false
	for id, a := range next.absent {
		if now.Sub(a.since) <= leaseTime(st) {
			_, had := o.leases[id]
			affected, expired = append(affected, id), expired || had
		}
	}
	if !expired {
		return false
	}
	for _, id := range late {
		if st.Leases.Has(id) {
			affected = append(affected, id)
		}
	}
	if len(affected) < minMassExpiry || len(affected)*massExpiryRatio <= st.Servers.Len() {
		return false
	}
	outside := len(affected) - mostInOneZone(st, affected)
	return outside*massExpiryRatio >= len(affected)
}

// maySharePartition reports whether a server that has a lease may be in the same network partition as
// a server that has none. Such servers lose and regain their leases at slightly different times. The
// first server's lease is therefore either about to expire, or has only just been acquired again.
// Each case lasts for at most one grace period, so a server cannot use them to block a failover.
func (o Observation) maySharePartition(st *catalog.State, serverID, absentID string, now time.Time) bool {
	a, absent := o.absent[absentID]
	leaving := now.Sub(a.since) < GracePeriod(st) && slices.Contains(o.late, serverID)
	return absent && (leaving || o.returned[serverID].After(a.since))
}

// mostInOneZone returns the largest number of the given servers that share a zone at any level of
// nesting. A zone that contains the whole cluster does not count.
func mostInOneZone(st *catalog.State, serverIDs []string) (most int) {
	counts := map[string]int{}
	for _, id := range serverIDs {
		zone := st.Servers.Get(id).GetZone()
		for i := 1; i <= len(zone); i++ {
			if i == len(zone) || zone[i] == '/' {
				counts[zone[:i]]++
			}
		}
	}
	for zone, n := range counts {
		if n > most && anyOutside(st, zone) {
			most = n
		}
	}
	return most
}

func anyOutside(st *catalog.State, zone string) bool {
	for s := range st.Servers.Values() {
		if !record.InZone(s, zone) {
			return true
		}
	}
	return false
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
