package catalog

import (
	"slices"

	"google.golang.org/protobuf/proto"
)

// audience are the servers that a view tells the catalog, and what concerns each of them: a change
// wakes those that it is for, however many there are. View.mu guards it.
type audience struct {
	all map[*listener]struct{}
	// open are those for whom it is being found out what concerns them: anything may.
	open map[*listener]struct{}
	// near are those that a record concerns, linked those that one would concern with such a
	// link, and members those with a machine in a network.
	near    map[Ref][]*listener
	linked  map[string][]*listener
	members map[string][]*listener
}

// listener is one of them.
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

// listen begins with everything being new.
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

// news is the newest state, and what in it may be new to a listener. Until seated, it is told of
// everything.
func (v *View) news(l *listener) (*State, Changes) {
	v.mu.Lock()
	defer v.mu.Unlock()
	got := l.got
	l.got, v.audience.open[l] = Changes{}, struct{}{}
	return v.state, got
}

// noNews is the newest state if nothing in it is new to a listener; else nil.
func (v *View) noNews(l *listener) *State {
	v.mu.RLock()
	defer v.mu.RUnlock()
	if !l.got.None() {
		return nil
	}
	return v.state
}

// seated says what concerns a listener from now on.
func (v *View) seated(l *listener, told concerns) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.audience.seat(l, told)
	delete(v.audience.open, l)
}

// seat takes as long as there is that concerns the listener, if it is not what it was.
func (a audience) seat(l *listener, told concerns) {
	was := l.told
	told.st = nil // a listener without news would keep an old state from being collected
	if l.told = told; told.version == was.version {
		return
	}
	move(a.near, l, was.refs, told.refs)
	move(a.linked, l, was.links, told.links)
	move(a.members, l, was.networks, told.networks)
}

// move has a listener be found by what is in now, and not by what was only in was.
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

// tell wakes those whom changes from one state to the next may concern.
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

// crowd is from how many listeners on it is worth not to wake them all.
const crowd = 50

// mayWait reports whether a change may go out with whatever a server is told next, which is within
// seconds. That of another server may, unless it revokes a certificate.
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

// newsToAll reports whether every server is told of a change.
func newsToAll(was, is *State, r Ref) bool {
	if r.Kind == KindServer {
		return !OnlyLoad(was.Servers.Get(r.ID), is.Servers.Get(r.ID))
	}
	k := kindOf(r)
	return k == nil || concernsAll(was, r, k.record(was, r.ID)) || concernsAll(is, r, k.record(is, r.ID))
}

// concerned are those whom the change of one record may concern.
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
