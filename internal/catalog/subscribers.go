package catalog

import (
	"slices"

	"google.golang.org/protobuf/proto"
)

// subscriberIndex tracks the followers (subscribers) to which a view streams the catalog. It
// indexes them by the records that they receive, so that a change wakes only the affected
// subscribers. It is guarded by View.mu.
type subscriberIndex struct {
	all map[*subscriber]struct{}
	// unfiltered holds the subscribers for which the set of relevant records is being recomputed.
	// Until that finishes, they are notified of every change.
	unfiltered map[*subscriber]struct{}
	// These maps are used to find the subscribers that a change affects. byRef maps a record to the
	// subscribers that receive it. The "linked" map is keyed by secondary index key: a record that
	// is indexed under that key is relevant to the listed subscribers. The "members" map is keyed
	// by network, and lists the subscribers that have a machine in that network.
	byRef   map[Ref][]*subscriber
	linked  map[string][]*subscriber
	members map[string][]*subscriber
}

// subscriber is one server's subscription to a view.
type subscriber struct {
	pending   Changes
	wake      chan struct{}
	interests serverScope
}

func newSubscriberIndex() subscriberIndex {
	return subscriberIndex{
		all: map[*subscriber]struct{}{}, unfiltered: map[*subscriber]struct{}{}, byRef: map[Ref][]*subscriber{},
		linked: map[string][]*subscriber{}, members: map[string][]*subscriber{},
	}
}

// subscribe adds a subscriber and marks all records as pending for it.
func (v *View) subscribe() *subscriber {
	l := &subscriber{pending: Changes{All: true}, wake: make(chan struct{}, 1)}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.subscribers.all[l] = struct{}{}
	return l
}

func (v *View) unsubscribe(l *subscriber) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.subscribers.reindex(l, serverScope{})
	delete(v.subscribers.all, l)
	delete(v.subscribers.unfiltered, l)
}

// takeChanges returns the latest state and the changes that may be new to a subscriber. The
// subscriber is then notified of every change until setInterests is called.
func (v *View) takeChanges(l *subscriber) (*State, Changes) {
	v.mu.Lock()
	defer v.mu.Unlock()
	got := l.pending
	l.pending, v.subscribers.unfiltered[l] = Changes{}, struct{}{}
	return v.state, got
}

// stateIfUnchanged returns the latest state if the subscriber has no pending changes, and nil
// otherwise.
func (v *View) stateIfUnchanged(l *subscriber) *State {
	v.mu.RLock()
	defer v.mu.RUnlock()
	if !l.pending.None() {
		return nil
	}
	return v.state
}

// setInterests sets the records whose changes are reported to a subscriber from now on.
func (v *View) setInterests(l *subscriber, told serverScope) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.subscribers.reindex(l, told)
	delete(v.subscribers.unfiltered, l)
}

// reindex updates the indexes with the set of records that now concern a subscriber. If the set has
// changed, the cost is linear in its size.
func (a subscriberIndex) reindex(l *subscriber, told serverScope) {
	was := l.interests
	told.st = nil // An idle subscriber must not keep an old state from being garbage-collected.
	if l.interests = told; told.version == was.version {
		return
	}
	updateIndex(a.byRef, l, was.refs, told.refs)
	updateIndex(a.linked, l, was.links, told.links)
	updateIndex(a.members, l, was.networks, told.networks)
}

// updateIndex moves a subscriber from an old set of keys to a new one. It adds the subscriber under
// the new keys, and removes it from the keys that are only in the old set.
func updateIndex[K comparable](by map[K][]*subscriber, l *subscriber, was, now map[K]struct{}) {
	for k := range was {
		if _, still := now[k]; still {
			continue
		}
		if rest := slices.DeleteFunc(by[k], func(o *subscriber) bool { return o == l }); len(rest) > 0 {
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
func (a subscriberIndex) notify(was, is *State, changes Changes) {
	if len(a.all) == 0 || changes.None() {
		return
	}
	if changes.All {
		for l := range a.all {
			l.add(changes)
		}
		return
	}
	for l := range a.unfiltered {
		l.add(changes)
	}
	for r := range changes.Refs {
		one, waits := Changes{Refs: map[Ref]struct{}{r: {}}}, len(a.all) > lazyWakeThreshold && mayWait(was, is, r)
		for l := range a.concerned(was, is, r) {
			if waits && !slices.Contains(a.byRef[r], l) {
				l.pending.Add(one)
			} else {
				l.add(one)
			}
		}
	}
}

// lazyWakeThreshold is the number of subscribers above which a view no longer wakes all of them for
// a non-urgent change.
const lazyWakeThreshold = 50

// mayWait reports whether a change can be delayed until a subscriber's next update, which is due
// within seconds. Only changes to server records can be delayed. Removing a server or revoking its
// certificate is never delayed.
func mayWait(was, is *State, r Ref) bool {
	if r.Kind != KindServer {
		return false
	}
	before, now := was.Servers.Get(r.ID), is.Servers.Get(r.ID)
	return before == nil || now != nil && before.GetCertificateSerial() == now.GetCertificateSerial()
}

func (l *subscriber) add(c Changes) {
	l.pending.Add(c)
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// isBroadcast reports whether a change is sent to every server.
func isBroadcast(was, is *State, r Ref) bool {
	if r.Kind == KindServer {
		return !OnlyLoad(was.Servers.Get(r.ID), is.Servers.Get(r.ID))
	}
	k := kindOf(r)
	return k == nil || isGlobalRecord(was, r, k.record(was, r.ID)) || isGlobalRecord(is, r, k.record(is, r.ID))
}

// concerned returns the subscribers that a change to one record may concern.
func (a subscriberIndex) concerned(was, is *State, r Ref) map[*subscriber]struct{} {
	if isBroadcast(was, is, r) {
		return a.all
	}
	found := map[*subscriber]struct{}{}
	add := func(some []*subscriber) {
		for _, l := range some {
			found[l] = struct{}{}
		}
	}
	add(a.byRef[r])
	if isLeaf(r) {
		return found
	}
	for _, st := range []*State{was, is} {
		for _, link := range kindOf(r).links(st, r.ID) {
			add(a.linked[link])
		}
	}
	if r.Kind == KindMachine && !proto.Equal(briefMachine(was.Machines.Get(r.ID)), briefMachine(is.Machines.Get(r.ID))) {
		for _, st := range []*State{was, is} {
			for _, n := range st.Machines.Get(r.ID).GetSpec().GetNetworks() {
				add(a.members[n.GetNetworkId()])
			}
		}
	}
	return found
}
