package catalog

import (
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// TestAudience: of a change only those hear whom it may concern.
func TestAudience(t *testing.T) {
	st := NewState()
	for _, id := range []string{"a", "b", "c"} {
		st.Servers.Put(id, &argonv1.Server{Meta: &argonv1.Meta{Id: id, Name: id}, Roles: record.AllRoles()})
		st.Leases.Put(id, &argonv1.Lease{ServerId: id})
		st.Machines.Put("on "+id, &argonv1.Machine{
			Meta: &argonv1.Meta{Id: "on " + id, Name: id}, Assignment: &argonv1.Assignment{ServerId: id}, Spec: &argonv1.MachineSpec{VolumeIds: []string{"disk of " + id}},
		})
	}
	for _, id := range []string{"on a", "on b"} {
		st.Machines.Get(id).Spec.Networks = []*argonv1.NetworkInterface{{NetworkId: "shop"}}
	}
	st.Volumes.Put("disk of c", &argonv1.Volume{Meta: &argonv1.Meta{Id: "disk of c"}, Replicas: []*argonv1.Replica{{ServerId: "b"}, {ServerId: "c"}}})
	st.Relink()
	change := func(id string, do func(*argonv1.Machine)) func(*State) {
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
		{"a machine's status", Ref{KindMachine, "on a"}, change("on a", func(m *argonv1.Machine) { m.Status = &argonv1.MachineStatus{Reason: "new"} }), "a"},
		{"where a machine is, to those in its network", Ref{KindMachine, "on a"}, change("on a", func(m *argonv1.Machine) { m.Assignment.ServerId = "elsewhere" }), "ab"},
		{"a machine that comes", Ref{KindMachine, "on a"}, change("on a", func(m *argonv1.Machine) { m.Assignment.ServerId = "c" }), "abc"},
		{"a volume", Ref{KindVolume, "disk of c"}, func(st *State) { st.Volumes.Put("disk of c", &argonv1.Volume{}) }, "bc"},
		{"the lease of who has a disk in common", Ref{KindLease, "c"}, func(st *State) { st.Leases.Delete("c") }, "bc"},
		{"how busy a server is", Ref{KindServer, "c"}, func(st *State) {
			st.Servers.Put("c", &argonv1.Server{Meta: &argonv1.Meta{Id: "c", Name: "c", Revision: 2}, Roles: record.AllRoles(), BusyPercent: 50})
		}, "c"},
		{"a server", Ref{KindServer, "c"}, func(st *State) { st.Servers.Delete("c") }, "abc"},
	} {
		everybody, names := newAudience(), map[*listener]string{}
		for _, id := range []string{"a", "b", "c"} {
			l := &listener{wake: make(chan struct{}, 1)}
			everybody.all[l], names[l] = struct{}{}, id
			told := concerning(st, id, nil)
			told.version = 1
			everybody.seat(l, told)
		}
		next := st.Clone()
		c.change(next)
		everybody.tell(st, next, Changes{Refs: map[Ref]struct{}{c.record: {}}})
		for l, id := range names {
			hears := false
			for _, want := range c.hear {
				hears = hears || string(want) == id
			}
			if _, got := l.got.Refs[c.record]; got != hears || len(l.wake) > 0 != hears {
				t.Errorf("%s: server %s hears of it: %v", c.what, id, got)
			}
		}
	}
}

// A crowd is not woken for a server that joins, but it is for one that must be refused from now on.
func TestCrowd(t *testing.T) {
	without, with := NewState(), NewState()
	with.Servers.Put("new", &argonv1.Server{Roles: record.AllRoles()})
	everybody := newAudience()
	var l *listener
	for range crowd + 1 {
		l = &listener{wake: make(chan struct{}, 1)}
		everybody.all[l] = struct{}{}
	}
	changes := Changes{Refs: map[Ref]struct{}{{KindServer, "new"}: {}}}
	if everybody.tell(without, with, changes); len(l.wake) > 0 || l.got.None() {
		t.Errorf("a server joins: woken %d times for %v", len(l.wake), l.got)
	}
	if everybody.tell(with, without, changes); len(l.wake) == 0 {
		t.Error("a server is removed, and nobody is woken")
	}
}
