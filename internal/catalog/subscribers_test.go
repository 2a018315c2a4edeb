package catalog

import (
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// A change notifies only the subscribers that it may concern.
func TestSubscriberNotification(t *testing.T) {
	st := NewState()
	for _, id := range []string{"a", "b", "c"} {
		st.Servers.Put(id, &argonv1.Server{Meta: &argonv1.Meta{Id: id, Name: id}, Roles: record.AllRoles()})
		st.Leases.Put(id, &argonv1.Lease{ServerId: id})
		st.Machines.Put("on "+id, &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: "on " + id, Name: id}, Assignment: &catalogv1.Assignment{ServerId: id}, Spec: &argonv1.MachineSpec{VolumeIds: []string{"disk of " + id}},
		})
	}
	for _, id := range []string{"on a", "on b"} {
		st.Machines.Get(id).Spec.Networks = []*argonv1.NetworkInterface{{NetworkId: "shop"}}
	}
	st.Volumes.Put("disk of c", &catalogv1.Volume{Meta: &argonv1.Meta{Id: "disk of c"}, Replicas: []*argonv1.Replica{{ServerId: "b"}, {ServerId: "c"}}})
	st.Relink()
	change := func(id string, do func(*catalogv1.Machine)) func(*State) {
		return func(st *State) {
			m := proto.CloneOf(st.Machines.Get(id))
			do(m)
			st.Machines.Put(id, m)
		}
	}
	for _, c := range []struct {
		what   string
		record Ref
		change func(*State)
		hear   string
	}{
		{"machine status", Ref{KindMachine, "on a"}, change("on a", func(m *catalogv1.Machine) { m.Status = &catalogv1.MachineStatus{Reason: "new"} }), "a"},
		{"machine moves: servers in its network", Ref{KindMachine, "on a"}, change("on a", func(m *catalogv1.Machine) { m.Assignment.ServerId = "elsewhere" }), "ab"},
		{"machine moves to a subscriber", Ref{KindMachine, "on a"}, change("on a", func(m *catalogv1.Machine) { m.Assignment.ServerId = "c" }), "abc"},
		{"volume", Ref{KindVolume, "disk of c"}, func(st *State) { st.Volumes.Put("disk of c", &catalogv1.Volume{}) }, "bc"},
		{"lease of a server that shares a volume", Ref{KindLease, "c"}, func(st *State) { st.Leases.Delete("c") }, "bc"},
		{"server load", Ref{KindServer, "c"}, func(st *State) {
			st.Servers.Put("c", &argonv1.Server{Meta: &argonv1.Meta{Id: "c", Name: "c", Revision: 2}, Roles: record.AllRoles(), BusyPercent: 50})
		}, "c"},
		{"server removed", Ref{KindServer, "c"}, func(st *State) { st.Servers.Delete("c") }, "abc"},
	} {
		index, names := newSubscriberIndex(), map[*subscriber]string{}
		for _, id := range []string{"a", "b", "c"} {
			l := &subscriber{wake: make(chan struct{}, 1)}
			index.all[l], names[l] = struct{}{}, id
			told := computeScope(st, id, nil)
			told.version = 1
			index.reindex(l, told)
		}
		next := st.Clone()
		c.change(next)
		index.notify(st, next, Changes{Refs: map[Ref]struct{}{c.record: {}}})
		for l, id := range names {
			hears := false
			for _, want := range c.hear {
				hears = hears || string(want) == id
			}
			if _, got := l.pending.Refs[c.record]; got != hears || len(l.wake) > 0 != hears {
				t.Errorf("%s: server %s notified = %v", c.what, id, got)
			}
		}
	}
}

// With many subscribers, adding a server wakes none of them. Removing a server wakes them all,
// because they must reject the removed server from then on.
func TestLazyWake(t *testing.T) {
	without, with := NewState(), NewState()
	with.Servers.Put("new", &argonv1.Server{Roles: record.AllRoles()})
	index := newSubscriberIndex()
	var l *subscriber
	for range lazyWakeThreshold + 1 {
		l = &subscriber{wake: make(chan struct{}, 1)}
		index.all[l] = struct{}{}
	}
	changes := Changes{Refs: map[Ref]struct{}{{KindServer, "new"}: {}}}
	if index.notify(without, with, changes); len(l.wake) > 0 || l.pending.None() {
		t.Errorf("server joined: got %d wakeups and pending changes %v", len(l.wake), l.pending)
	}
	if index.notify(with, without, changes); len(l.wake) == 0 {
		t.Error("removing a server woke no subscriber")
	}
}
