package catalog

import (
	"sync"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file: every server is told of every other one. That grows with the square of the cluster, so
// as little is told as will do, and as seldom (docs/decisions/0055).

// briefServer is what others are told of a server: not its load, which always changes, nor what only
// operators read.
func briefServer(s *argonv1.Server) *argonv1.Server {
	if s == nil {
		return nil
	}
	b := proto.CloneOf(s)
	b.Used, b.BusyPercent, b.Containment, b.Confinement, b.AccelerationDetail = nil, 0, "", "", ""
	if b.Meta != nil {
		b.Meta.Revision = 0
	}
	return b
}

// OnlyLoad reports whether two records of a server differ in no more than its load.
func OnlyLoad(was, is *argonv1.Server) bool { return proto.Equal(briefServer(was), briefServer(is)) }

// roster has the brief records of servers, encoded once for all who are told. The zero value is ready;
// safe for concurrent use.
type roster struct {
	mu sync.Mutex
	of map[string]rosterEntry
}

type rosterEntry struct {
	server *argonv1.Server
	told   *argonv1.CatalogRecord
}

// record is what is told of a server. Nobody may change it.
func (r *roster) record(id string, s *argonv1.Server) (*argonv1.CatalogRecord, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if known := r.of[id]; known.server == s {
		return known.told, nil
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

// knownServers says which servers a state has, for the next one who tells it; nil if it is no part.
func (st *State) knownServers() *argonv1.KnownServers {
	if st == nil || st.Of == "" {
		return nil
	}
	return &argonv1.KnownServers{Revision: st.Revision, Count: uint32(st.Servers.Len())}
}

// stillThere reports whether none of the known servers was removed. st must not be older than they are.
func stillThere(known *argonv1.KnownServers, st *State) bool {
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

// otherServers are those that a server is told at first.
func (p *portion) otherServers(st *State) (news []*argonv1.CatalogRecord, err error) {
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
