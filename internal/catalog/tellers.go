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

// This file: who tells a server the catalog. In a small cluster a voter does, in a large one a relay
// (docs/decisions/0055).

const (
	// relaysFrom is from how many servers on there are relays, and relayFor how many each one tells.
	relaysFrom = 300
	relayFor   = 500
	// shunFor is how long a server that has ceased to tell is asked only if nobody else is left.
	shunFor = 5 * time.Minute
	// reconsider bounds how long a server stays with one teller when another has become its own.
	reconsider = time.Minute
	// outdated is how long a view may have heard nothing until it does not look for tellers any more
	// where they were.
	outdated = 10 * time.Second
)

// RelaysWanted is how many relays a cluster of so many servers should have. One of them is to spare.
func RelaysWanted(servers int) int {
	if servers < relaysFrom {
		return 0
	}
	return (servers+relayFor-1)/relayFor + 1
}

// Tellers chooses who tells one server. Each server ranks them in an order of its own (rendezvous
// hashing; Thaler and Ravishankar, 1998). So all tell about as many, and when one comes or goes only
// its own followers move. Not safe for concurrent use.
type Tellers struct {
	ServerID string
	failed   map[string]time.Time
	// next is when Leaves looks again.
	next time.Time
}

// Failed notes that a server has ceased to tell, or never began.
func (t *Tellers) Failed(serverID string, now time.Time) {
	if t.failed == nil {
		t.failed = map[string]time.Time{}
	}
	t.failed[serverID] = now
}

// Choose is the one to ask now; nil if none is known. Voters come after the relays, unless there are too
// few of those. If all have failed, it is the one that failed first.
func (t *Tellers) Choose(st *State, now time.Time) *argonv1.Server {
	t.next = now.Add(reconsider/2 + rand.N(reconsider/2))
	maps.DeleteFunc(t.failed, func(_ string, at time.Time) bool { return now.Sub(at) >= shunFor })
	all, relays := st.Voters(), st.Cluster.GetRelayIds()
	for _, id := range relays {
		all = append(all, st.Servers.Get(id))
	}
	all = slices.DeleteFunc(all, func(s *argonv1.Server) bool { return s == nil || s.GetMeta().GetId() == t.ServerID })
	if len(all) == 0 {
		return nil
	}
	rank := func(id string) uint64 {
		sum := sha256.Sum256([]byte(t.ServerID + id))
		rank := uint64(binary.BigEndian.Uint32(sum[:]))
		if 2*len(relays) >= RelaysWanted(st.Servers.Len()) && !slices.Contains(relays, id) {
			rank += 1 << 32
		}
		return rank
	}
	return slices.MinFunc(all, func(x, y *argonv1.Server) int {
		a, b := x.GetMeta().GetId(), y.GetMeta().GetId()
		return cmp.Or(t.failed[a].Compare(t.failed[b]), cmp.Compare(rank(a), rank(b)))
	})
}

// Leaves reports whether it is time to go from one teller to another. It costs nothing most times.
func (t *Tellers) Leaves(st *State, teller string, now time.Time) bool {
	if now.Before(t.next) {
		return false
	}
	delete(t.failed, teller)
	better := t.Choose(st, now)
	return better != nil && better.GetMeta().GetId() != teller
}

// teller is the server to follow the catalog at. large: the cluster is one that wants relays.
// ErrNotFound: it does not know this server any more.
func (v *View) teller(ctx context.Context, timeout time.Duration) (at *argonv1.Server, large bool, err error) {
	st := v.State()
	if st == nil || v.Behind() >= outdated {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		if st, err = v.readTellers(ctx); err != nil {
			return nil, false, err
		}
	}
	if !st.Servers.Has(v.source.ServerID) {
		return nil, false, fmt.Errorf("server %s: %w", v.source.ServerID, ErrNotFound)
	}
	if at = v.source.tellers.Choose(st, time.Now()); at == nil {
		return nil, false, errors.New("catalog: no voter is known yet")
	}
	return at, len(st.Cluster.GetRelayIds())+RelaysWanted(st.Servers.Len()) > 0, nil
}

// readTellers reads from etcd what a choice needs. While there is a relay left to try, that is not all
// servers: after a power cut thousands ask at once.
func (v *View) readTellers(ctx context.Context) (st *State, err error) {
	if remote := v.store.etcd.remote(); remote != nil {
		return readRemoteTellers(ctx, remote)
	}
	st = NewState()
	if st.Cluster, err = v.store.Cluster(ctx); err != nil {
		return nil, err
	}
	var reads []clientv3.Op
	for _, id := range st.Cluster.GetRelayIds() {
		if _, failed := v.source.tellers.failed[id]; !failed && id != v.source.ServerID {
			reads = append(reads, clientv3.OpGet(servers.key(id)))
		}
	}
	if len(reads) > 0 {
		if err := v.readInto(ctx, st, append(reads, clientv3.OpGet(servers.key(v.source.ServerID)))...); err != nil || st.Servers.Len() > 1 {
			return st, err
		}
	}
	return st, v.readInto(ctx, st, clientv3.OpGet(servers.prefix, clientv3.WithPrefix()))
}

func (v *View) readInto(ctx context.Context, st *State, reads ...clientv3.Op) error {
	res, err := v.store.etcd.Txn(ctx, nil, reads, nil)
	if err != nil {
		return fmt.Errorf("catalog: read who tells it: %w", err)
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
