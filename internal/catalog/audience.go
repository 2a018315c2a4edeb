package catalog

import (
	"slices"

	"google.golang.org/protobuf/proto"
)

// subscriberIndex tracks the servers to which a view streams the catalog, indexed by the records
// that concern them. A change wakes only the affected subscribers, regardless of the total number.
// It is guarded by View.mu.
type audience struct {
	all map[*listener]struct{}
	// unfiltered holds the subscribers whose interests are being recomputed. Any change may concern
	// them.
	open map[*listener]struct{}
	// byRef indexes subscribers by the records that concern them, linked by the links that would
	// make a record concern them, and members by the networks in which they have a machine.
	near    map[Ref][]*listener
	linked  map[string][]*listener
	members map[string][]*listener
}

// subscriber is one server's subscription to a view.
type listener struct {
	got  Changes
	wake chan struct{}
	told concerns
}

func newAudience() audience {
	return audience{
		all: map[*listener]struct{}{}, open: map[*listener]struct{}{}, near: map[Ref][]*listener{},
		linked: map[string][]*listener{}, members: map[string][]*listener{},
	}
}

// subscribe adds a subscriber for which every record is initially new.
func (v *View) listen() *listener {
	l := &listener{got: Changes{All: true}, wake: make(chan struct{}, 1)}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.audience.all[l] = struct{}{}
	return l
}

func (v *View) leave(l *listener) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.audience.seat(l, concerns{})
	delete(v.audience.all, l)
	delete(v.audience.open, l)
}

// takeChanges returns the latest state and the changes that may be new to a subscriber. The
// subscriber is then notified of every change until setInterests is called.
func (v *View) news(l *listener) (*State, Changes) {
	v.mu.Lock()
	defer v.mu.Unlock()
	got := l.got
	l.got, v.audience.open[l] = Changes{}, struct{}{}
	return v.state, got
}

// stateIfUnchanged returns the latest state if the subscriber has no pending changes, and nil
// otherwise.
func (v *View) noNews(l *listener) *State {
	v.mu.RLock()
	defer v.mu.RUnlock()
	if !l.got.None() {
		return nil
	}
	return v.state
}

// setInterests sets the records that concern a subscriber from now on.
func (v *View) seated(l *listener, told concerns) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.audience.seat(l, told)
	delete(v.audience.open, l)
}

// reindex updates the indexes for a subscriber's new interests. If they have changed, the cost is
// linear in their size.
func (a audience) seat(l *listener, told concerns) {
	was := l.told
	told.st = nil // An idle subscriber must not keep an old state from being garbage-collected.
	if l.told = told; told.version == was.version {
		return
	}
	move(a.near, l, was.refs, told.refs)
	move(a.linked, l, was.links, told.links)
	move(a.members, l, was.networks, told.networks)
}

// updateIndex adds the subscriber under the keys in now and removes it from the keys that are only
// in was.
func move[K comparable](by map[K][]*listener, l *listener, was, now map[K]struct{}) {
	for k := range was {
		if _, still := now[k]; still {
			continue
		}
		if rest := slices.DeleteFunc(by[k], func(o *listener) bool { return o == l }); len(rest) > 0 {
			by[k] = rest
		} else {
			delete(by, k)
		}
	}
	for k := range now {
		if _, already := was[k]; !already {
			by[k] = append(by[k], l)
		}
	}
}

// notify wakes the subscribers that the changes between two states may concern.
func (a audience) tell(was, is *State, changes Changes) {
	if len(a.all) == 0 || changes.None() {
		return
	}
	if changes.All {
		for l := range a.all {
			l.add(changes)
		}
		return
	}
	for l := range a.open {
		l.add(changes)
	}
	for r := range changes.Refs {
		one, waits := Changes{Refs: map[Ref]struct{}{r: {}}}, len(a.all) > crowd && mayWait(was, is, r)
		for l := range a.concerned(was, is, r) {
			if waits && !slices.Contains(a.near[r], l) {
				l.got.Add(one)
			} else {
				l.add(one)
			}
		}
	}
}

// lazyWakeThreshold is the number of subscribers above which non-urgent changes do not wake all of
// them.
const crowd = 50

// mayWait reports whether a change can be delivered with a server's next update, which is due
// within seconds. A change to another server's record can, unless it revokes a certificate.
func mayWait(was, is *State, r Ref) bool {
	if r.Kind != KindServer {
		return false
	}
	before, now := was.Servers.Get(r.ID), is.Servers.Get(r.ID)
	return before == nil || now != nil && before.GetCertificateSerial() == now.GetCertificateSerial()
}

func (l *listener) add(c Changes) {
	l.got.Add(c)
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// isBroadcast reports whether a change is sent to every server.
func newsToAll(was, is *State, r Ref) bool {
	if r.Kind == KindServer {
		return !OnlyLoad(was.Servers.Get(r.ID), is.Servers.Get(r.ID))
	}
	k := kindOf(r)
	return k == nil || concernsAll(was, r, k.record(was, r.ID)) || concernsAll(is, r, k.record(is, r.ID))
}

// concerned returns the subscribers that a change to one record may concern.
func (a audience) concerned(was, is *State, r Ref) map[*listener]struct{} {
	if newsToAll(was, is, r) {
		return a.all
	}
	found := map[*listener]struct{}{}
	add := func(some []*listener) {
		for _, l := range some {
			found[l] = struct{}{}
		}
	}
	add(a.near[r])
	if leadsNowhere(r) {
		return found
	}
	for _, st := range []*State{was, is} {
		for _, link := range kindOf(r).links(st, r.ID) {
			add(a.linked[link])
		}
	}
	if r.Kind == KindMachine && !proto.Equal(brief(was.Machines.Get(r.ID)), brief(is.Machines.Get(r.ID))) {
		for _, st := range []*State{was, is} {
			for _, n := range st.Machines.Get(r.ID).GetSpec().GetNetworks() {
				add(a.members[n.GetNetworkId()])
			}
		}
	}
	return found
}
