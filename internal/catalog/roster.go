package catalog

import (
	"sync"

	"google.golang.org/protobuf/proto"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file distributes server records. Every server receives a record of every other server, which
// is quadratic in the cluster size, so the records are kept minimal and are sent as rarely as
// possible (docs/decisions/0055).

// briefServer returns the summary of a server that other servers receive. It omits the load, which
// changes constantly, and fields that only operators read.
func briefServer(s *argonv1.Server) *argonv1.Server {
	if s == nil {
		return nil
	}
	b := proto.CloneOf(s)
	b.Used, b.BusyPercent, b.Containment, b.Confinement, b.AccelerationDetail = nil, 0, "", "", ""
	b.Inventory = nil
	if b.Meta != nil {
		b.Meta.Revision = 0
	}
	return b
}

// OnlyLoad reports whether two records of a server differ only in the fields that briefServer
// omits, such as the load.
func OnlyLoad(was, is *argonv1.Server) bool { return proto.Equal(briefServer(was), briefServer(is)) }

// roster caches the encoded summaries of server records, for all servers that stream the catalog
// from this one. The zero value is ready to use. It is safe for concurrent use.
type roster struct {
	mu sync.Mutex
	of map[string]rosterEntry
}

type rosterEntry struct {
	server  *argonv1.Server
	encoded *peerv1.CatalogRecord
}

// record returns the encoded summary of a server. The caller must not modify it.
func (r *roster) record(id string, s *argonv1.Server) (*peerv1.CatalogRecord, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if known := r.of[id]; known.server == s {
		return known.encoded, nil
	}
	told, err := encodeRecord(Ref{KindServer, id}, briefServer(s))
	if err != nil {
		return nil, err
	}
	if r.of == nil {
		r.of = map[string]rosterEntry{}
	}
	r.of[id] = rosterEntry{s, told}
	return told, nil
}

// knownServers returns a summary of the server records that st already holds. The summary is sent
// when a new catalog stream is opened, so that the sender can skip those records. It returns nil if
// st holds the full catalog.
func (st *State) knownServers() *peerv1.KnownServers {
	if st == nil || st.ScopeServerID == "" {
		return nil
	}
	return &peerv1.KnownServers{Revision: st.Revision, Count: uint32(st.Servers.Len())}
}

// knownServersExist reports whether st still contains all the servers that a follower already knows
// about. The argument "known" is the follower's summary of those servers. st must be at least as
// new as the summary.
func knownServersExist(known *peerv1.KnownServers, st *State) bool {
	if known == nil {
		return false
	}
	left := uint32(0)
	for s := range st.Servers.Values() {
		if s.GetMeta().GetCreatedRevision() <= known.GetRevision() {
			left++
		}
	}
	return left == known.GetCount()
}

// otherServers returns the server records to include in the first catalog update that is sent to a
// follower.
func (p *followerState) otherServers(st *State) (news []*peerv1.CatalogRecord, err error) {
	for id, s := range st.Servers.All() {
		if id == p.serverID || p.kept != nil && s.GetMeta().GetRevision() <= p.kept.GetRevision() {
			continue
		}
		told, err := p.roster.record(id, s)
		if err != nil {
			return nil, err
		}
		news = append(news, told)
	}
	return news, nil
}
