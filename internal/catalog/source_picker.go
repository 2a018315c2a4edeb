package catalog

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file selects the server from which this one streams the catalog, called its source. The
// source is a voter in a small cluster, and a relay in a large one (docs/decisions/0055).

const (
	// relayThreshold is the cluster size at which relays are used, and followersPerRelay is the
	// number of servers that each relay serves.
	relayThreshold    = 300
	followersPerRelay = 500
	// sourceFailureBackoff is how long a server that failed to stream the catalog is avoided.
	// During that time it is used only as a last resort.
	sourceFailureBackoff = 5 * time.Minute
	// sourceRecheckInterval limits how long a server keeps streaming the catalog from the same
	// voter or relay after another has become preferable.
	sourceRecheckInterval = time.Minute
	// staleViewAge is how long a view may go without updates before its records are considered too
	// old for choosing a server to stream the catalog from.
	staleViewAge = 10 * time.Second
)

// DesiredRelays returns the number of relays for a cluster with the given number of servers,
// including one spare.
func DesiredRelays(servers int) int {
	if servers < relayThreshold {
		return 0
	}
	return (servers+followersPerRelay-1)/followersPerRelay + 1
}

// SourcePicker chooses the source (a voter or a relay) from which one follower streams the catalog.
// Each follower ranks the sources in a different order (rendezvous hashing; Thaler and Ravishankar,
// 1998). Followers are therefore spread evenly. When a source is added or removed, only the
// followers of that source move. SourcePicker is not safe for concurrent use.
type SourcePicker struct {
	ServerID string
	failed   map[string]time.Time
	// next is the time of the next check by ShouldSwitch.
	next time.Time
}

// Failed records that the given voter or relay did not respond, or stopped responding, on the
// catalog stream.
func (t *SourcePicker) Failed(serverID string, now time.Time) {
	if t.failed == nil {
		t.failed = map[string]time.Time{}
	}
	t.failed[serverID] = now
}

// Choose returns the server from which to stream the catalog now, or nil if none is known. Relays
// are preferred over voters, unless there are too few relays. If every candidate has failed, Choose
// returns the candidate whose failure is oldest.
func (t *SourcePicker) Choose(st *State, now time.Time) *argonv1.Server {
	t.next = now.Add(sourceRecheckInterval/2 + rand.N(sourceRecheckInterval/2))
	maps.DeleteFunc(t.failed, func(_ string, at time.Time) bool { return now.Sub(at) >= sourceFailureBackoff })
	all, relays := st.Voters(), st.Cluster.GetRelayIds()
	for _, id := range relays {
		all = append(all, st.Servers.Get(id))
	}
	all = slices.DeleteFunc(all, func(s *argonv1.Server) bool { return s == nil || s.GetMeta().GetId() == t.ServerID })
	if len(all) == 0 {
		return nil
	}
	rank := func(id string) uint64 {
		rank := Rank(t.ServerID, id)
		if 2*len(relays) >= DesiredRelays(st.Servers.Len()) && !slices.Contains(relays, id) {
			rank += 1 << 32
		}
		return rank
	}
	return slices.MinFunc(all, func(x, y *argonv1.Server) int {
		a, b := x.GetMeta().GetId(), y.GetMeta().GetId()
		return cmp.Or(t.failed[a].Compare(t.failed[b]), cmp.Compare(rank(a), rank(b)))
	})
}

// Rank returns a number below 1<<32 that gives each chooser its own fixed order of the servers. A choice by that order changes only
// if the chosen server comes or goes (rendezvous hashing; Thaler and Ravishankar, 1998).
func Rank(chooser, serverID string) uint64 {
	sum := sha256.Sum256([]byte(chooser + serverID))
	return uint64(binary.BigEndian.Uint32(sum[:]))
}

// ShouldSwitch reports whether it is time to stop streaming the catalog from the given server and
// use another server. Most calls return immediately.
func (t *SourcePicker) ShouldSwitch(st *State, teller string, now time.Time) bool {
	if now.Before(t.next) {
		return false
	}
	delete(t.failed, teller)
	better := t.Choose(st, now)
	return better != nil && better.GetMeta().GetId() != teller
}

// pickSource returns the server to follow the catalog from. large is true if the cluster is big
// enough to use relays. It returns ErrNotFound if this server is no longer in the catalog.
func (v *View) pickSource(ctx context.Context, timeout time.Duration) (at *argonv1.Server, large bool, err error) {
	st := v.State()
	if st == nil || v.Behind() >= staleViewAge {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		if st, err = v.readSources(ctx); err != nil {
			return nil, false, err
		}
	}
	if !st.Servers.Has(v.source.ServerID) {
		return nil, false, fmt.Errorf("server %s: %w", v.source.ServerID, ErrNotFound)
	}
	if at = v.source.picker.Choose(st, time.Now()); at == nil {
		return nil, false, errors.New("catalog: no voter is known yet")
	}
	return at, len(st.Cluster.GetRelayIds())+DesiredRelays(st.Servers.Len()) > 0, nil
}

// readSources reads the records that are needed to choose a server from which to stream the
// catalog. It reads all server records from etcd only if no untried relay remains. That read is
// avoided because thousands of servers call readSources at once after a power failure.
func (v *View) readSources(ctx context.Context) (st *State, err error) {
	if remote := v.store.etcd.remote(); remote != nil {
		return readRemoteSources(ctx, remote)
	}
	st = NewState()
	if st.Cluster, err = v.store.Cluster(ctx); err != nil {
		return nil, err
	}
	var reads []clientv3.Op
	for _, id := range st.Cluster.GetRelayIds() {
		if _, failed := v.source.picker.failed[id]; !failed && id != v.source.ServerID {
			reads = append(reads, clientv3.OpGet(servers.key(id)))
		}
	}
	if len(reads) > 0 {
		if err := v.readInto(ctx, st, append(reads, clientv3.OpGet(servers.key(v.source.ServerID)))...); err != nil ||
			st.Servers.Len() > 1 {
			return st, err
		}
	}
	return st, v.readInto(ctx, st, clientv3.OpGet(servers.prefix, clientv3.WithPrefix()))
}

func (v *View) readInto(ctx context.Context, st *State, reads ...clientv3.Op) error {
	res, err := v.store.etcd.Txn(ctx, nil, reads, nil)
	if err != nil {
		return fmt.Errorf("catalog: read the list of source servers: %w", err)
	}
	for _, r := range res.Responses {
		for _, kv := range r.GetResponseRange().GetKvs() {
			if err := st.apply(true, kv); err != nil {
				return err
			}
		}
	}
	return nil
}
