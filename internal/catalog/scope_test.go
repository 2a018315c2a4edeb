package catalog

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// refsOf returns all records of a state.
func refsOf(st *State) map[Ref]proto.Message {
	refs := map[Ref]proto.Message{}
	for id, r := range st.Servers.All() {
		refs[Ref{KindServer, id}] = r
	}
	for id, r := range st.Images.All() {
		refs[Ref{KindImage, id}] = r
	}
	for id, r := range st.Volumes.All() {
		refs[Ref{KindVolume, id}] = r
	}
	for id, r := range st.Machines.All() {
		refs[Ref{KindMachine, id}] = r
	}
	for id, r := range st.Checkpoints.All() {
		refs[Ref{KindCheckpoint, id}] = r
	}
	for id, r := range st.Networks.All() {
		refs[Ref{KindNetwork, id}] = r
	}
	for id, r := range st.FloatingIPs.All() {
		refs[Ref{KindFloatingIP, id}] = r
	}
	for id, r := range st.Firewall.All() {
		refs[Ref{KindFirewallRule, id}] = r
	}
	for id, r := range st.Routes.All() {
		refs[Ref{KindRoute, id}] = r
	}
	for id, r := range st.Domains.All() {
		refs[Ref{KindDomain, id}] = r
	}
	for id, r := range st.Secrets.All() {
		refs[Ref{KindSecret, id}] = r
	}
	for id, r := range st.VolumeStatus.All() {
		refs[Ref{KindVolumeStatus, id}] = r
	}
	for id, r := range st.Leases.All() {
		refs[Ref{KindLease, id}] = r
	}
	return refs
}

// formatRefs returns the sorted kinds and IDs of a state's records.
func formatRefs(st *State) string {
	var all []string
	for r := range refsOf(st) {
		all = append(all, r.Kind+" "+r.ID)
	}
	slices.Sort(all)
	return fmt.Sprint(all)
}

// applyUpdates returns a server's partial state with the given updates applied.
func applyUpdates(t interface{ Fatal(...any) }, st *State, news []*peerv1.CatalogRecord, err error) *State {
	next := st.Clone()
	for _, r := range news {
		if err == nil {
			err = kindOf(Ref{r.GetKind(), r.GetId()}).take(next, r.GetId(), r.Value)
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return next
}

// A server is sent updates only for the records that are relevant to it. After any sequence of
// changes, those updates must leave the server with exactly the relevant records, each in its
// latest version.
func TestScopeTracksChanges(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		id := rapid.SampledFrom([]string{"a", "b", "c", "d"})
		perhaps := rapid.SampledFrom([]string{"", "", "a", "b", "c", "d"})
		server := rapid.SampledFrom([]string{"", "s1", "s2", "s3"})
		st, kept := NewState(), NewState()
		p := &followerState{serverID: "s1", roster: &roster{}}
		everybody, l := newSubscriberIndex(), &subscriber{pending: Changes{All: true}, wake: make(chan struct{}, 1)}
		everybody.all[l] = struct{}{}
		var volumeIDs []string
		for n := range rapid.IntRange(1, 30).Draw(t, "states") {
			next, changes := st.Clone(), Changes{Refs: map[Ref]struct{}{}}
			for range rapid.IntRange(1, 3).Draw(t, "changes") {
				k := id.Draw(t, "id")
				r := Ref{rapid.SampledFrom([]string{KindServer, KindImage, KindVolume, KindMachine, KindCheckpoint, KindNetwork, KindFloatingIP, KindFirewallRule, KindVolumeStatus, KindLease, KindRoute, KindDomain, KindSecret}).Draw(t, "kind"), k}
				if r.Kind == KindServer || r.Kind == KindLease {
					k = server.Draw(t, "server")
					r.ID = k
				}
				changes.Refs[r] = struct{}{}
				if rapid.IntRange(0, 3).Draw(t, "gone") == 0 {
					if err := kindOf(r).take(next, k, nil); err != nil {
						t.Fatal(err)
					}
					continue
				}
				meta := &argonv1.Meta{Id: k, Name: k, Revision: int64(n + 1)}
				switch r.Kind {
				case KindServer:
					roles := rapid.SampledFrom([][]argonv1.Role{record.AllRoles(), {record.RoleCompute}}).Draw(t, "roles")
					next.Servers.Put(k, &argonv1.Server{Meta: meta, Roles: roles, VoterRole: rapid.SampledFrom([]argonv1.VoterRole{0, argonv1.VoterRole_VOTER_ROLE_VOTER}).Draw(t, "votes")})
				case KindLease:
					next.Leases.Put(k, &argonv1.Lease{ServerId: k, Revision: int64(n + 1)})
				case KindImage:
					next.Images.Put(k, &catalogv1.Image{Meta: meta, Copies: []*argonv1.ImageCopy{{ServerId: server.Draw(t, "copy")}}})
				case KindVolume:
					v := &catalogv1.Volume{Meta: meta, Replicas: []*argonv1.Replica{{ServerId: server.Draw(t, "replica")}}}
					if at := server.Draw(t, "attached"); at != "" {
						v.Attachment = &argonv1.Attachment{ServerId: at, MachineId: perhaps.Draw(t, "for")}
					}
					if rapid.Bool().Draw(t, "of an image") {
						v.Base = &argonv1.Base{ImageId: perhaps.Draw(t, "image")}
					} else {
						v.Base = &argonv1.Base{VolumeId: perhaps.Draw(t, "parent")}
					}
					next.Volumes.Put(k, v)
				case KindMachine:
					m := &catalogv1.Machine{Meta: meta, Spec: &argonv1.MachineSpec{VolumeIds: []string{id.Draw(t, "disk")}}, Assignment: &catalogv1.Assignment{ServerId: server.Draw(t, "on"), LastServerId: server.Draw(t, "ran on")}}
					if disk := perhaps.Draw(t, "disk that it lets go of"); disk != "" {
						m.Assignment.ActiveHardware = &argonv1.Hardware{Disks: []*argonv1.Device{{Id: disk}}}
					}
					if to := server.Draw(t, "to"); to != "" {
						m.Assignment.Migration = &argonv1.Migration{ToServerId: to}
					}
					if rapid.IntRange(0, 4).Draw(t, "published") == 0 {
						m.Spec.Ports = []*argonv1.PublishedPort{{ClusterPort: 80}}
					}
					if in := perhaps.Draw(t, "in"); in != "" {
						m.Spec.Networks = []*argonv1.NetworkInterface{{NetworkId: in}}
					}
					if rapid.Bool().Draw(t, "instance") {
						m.InstanceOf = &argonv1.InstanceOf{AppId: k} // An instance never changes its app.
					}
					m.Run = &catalogv1.MachineRun{Resume: &argonv1.Resume{CheckpointId: perhaps.Draw(t, "from")}}
					next.Machines.Put(k, m)
				case KindNetwork:
					next.Networks.Put(k, &catalogv1.Network{Meta: meta, Spec: &argonv1.NetworkSpec{
						Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Nic: rapid.Bool().Draw(t, "uses a NIC")}},
					}})
				case KindFloatingIP:
					next.FloatingIPs.Put(k, &catalogv1.FloatingIP{
						Meta: meta, Spec: &argonv1.FloatingIPSpec{NetworkId: id.Draw(t, "outside"), To: &argonv1.FloatingIPTarget{MachineId: id.Draw(t, "target")}},
						PendingReleases: []*catalogv1.FloatingIPRelease{{ServerId: server.Draw(t, "releasing")}},
					})
				case KindRoute:
					spec := &argonv1.RouteSpec{Host: id.Draw(t, "host"), Machine: perhaps.Draw(t, "machine")}
					if spec.Machine == "" {
						spec.App = id.Draw(t, "app")
					}
					next.Routes.Put(k, &catalogv1.Route{Meta: meta, Spec: spec})
				case KindDomain:
					next.Domains.Put(k, &catalogv1.Domain{Meta: meta})
				case KindSecret:
					meta.Name, meta.Project = record.RouteCertificateSecret(k), record.InternalProject
					next.Secrets.Put(k, &catalogv1.Secret{Meta: meta})
				case KindFirewallRule:
					next.Firewall.Put(k, &catalogv1.FirewallRule{Meta: meta, Spec: &argonv1.FirewallRuleSpec{NetworkId: id.Draw(t, "for")}})
				case KindCheckpoint:
					next.Checkpoints.Put(k, &catalogv1.Checkpoint{Meta: meta, MachineId: id.Draw(t, "of"), ServerId: server.Draw(t, "by"), MemoryVolumeId: perhaps.Draw(t, "memory")})
				case KindVolumeStatus:
					next.VolumeStatus.Put(k, &argonv1.PrimaryStatus{VolumeId: k, ScrubbedBytes: uint64(n + 1)})
				}
			}
			if rapid.IntRange(0, 9).Draw(t, "full reload") == 0 {
				changes = Changes{All: true}
			}
			everybody.notify(st, next, changes)
			st = next
			if rapid.IntRange(0, 4).Draw(t, "skip update") == 0 {
				continue // these changes are sent with the next update
			}
			if rapid.IntRange(0, 9).Draw(t, "change wanted volumes") == 0 { // forces the scope to be recomputed
				if volumeIDs = nil; rapid.Bool().Draw(t, "any") {
					volumeIDs = []string{id.Draw(t, "wanted")}
				}
			}
			news, err := p.advance(st, l.pending, volumeIDs)
			l.pending = Changes{}
			everybody.reindex(l, p.scope)
			kept = applyUpdates(t, kept, news, err)
			want := refsOf(st)
			fresh := computeScope(st, "s1", volumeIDs)
			for r := range want {
				switch fresh.extent(r, want[r]) {
				case extentNone:
					delete(want, r)
				case extentBrief:
					if want[r] = briefMachine(st.Machines.Get(r.ID)); r.Kind == KindServer {
						want[r] = briefServer(st.Servers.Get(r.ID))
					}
				}
			}
			if got := refsOf(kept); !maps.EqualFunc(got, want, proto.Equal) {
				t.Fatalf("server has %s out of %s; want %v", formatRefs(kept), formatRefs(st), slices.Collect(maps.Keys(want)))
			}
		}
	})
}

// TestServerScope lists the records that a server's reconcilers see.
func TestServerScope(t *testing.T) {
	st := NewState()
	machine := func(id string, a *catalogv1.Assignment, volumes ...string) *catalogv1.Machine {
		m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: id, Name: id}, Assignment: a, Spec: &argonv1.MachineSpec{VolumeIds: volumes}, Run: &catalogv1.MachineRun{}}
		st.Machines.Put(id, m)
		return m
	}
	volume := func(id, server string, base *argonv1.Base) {
		st.Volumes.Put(id, &catalogv1.Volume{Meta: &argonv1.Meta{Id: id, Name: id}, Base: base, Replicas: []*argonv1.Replica{{ServerId: server}}})
	}
	for _, id := range []string{"me", "other"} {
		st.Servers.Put(id, &argonv1.Server{Meta: &argonv1.Meta{Id: id, Name: id}, Roles: record.AllRoles()})
		st.Images.Put("image of "+id, &catalogv1.Image{Meta: &argonv1.Meta{Id: "image of " + id, Name: id}, Copies: []*argonv1.ImageCopy{{ServerId: "other"}}})
		st.Checkpoints.Put("checkpoint of "+id, &catalogv1.Checkpoint{Meta: &argonv1.Meta{Id: "checkpoint of " + id, Name: id}, MachineId: "runs on " + id, MemoryVolumeId: "memory of " + id})
		volume("disk of "+id, "other", &argonv1.Base{VolumeId: "parent of " + id})
		volume("parent of "+id, "other", &argonv1.Base{ImageId: "image of " + id})
		volume("memory of "+id, "other", nil)
		volume("replica on "+id, id, nil)
		volume("disk that comes to "+id, "other", nil)
		machine("runs on "+id, &catalogv1.Assignment{ServerId: id}, "disk of "+id)
		machine("comes to "+id, &catalogv1.Assignment{ServerId: "other", Migration: &argonv1.Migration{ToServerId: id}}, "disk that comes to "+id)
		machine("ran on "+id, &catalogv1.Assignment{LastServerId: id})
		st.Networks.Put("outside "+id, &catalogv1.Network{Meta: &argonv1.Meta{Id: "outside " + id, Name: id}})
		st.FloatingIPs.Put("leads to "+id, &catalogv1.FloatingIP{Meta: &argonv1.Meta{Id: "leads to " + id, Name: id}, Spec: &argonv1.FloatingIPSpec{
			NetworkId: "outside " + id, To: &argonv1.FloatingIPTarget{MachineId: "runs on " + id},
		}})
		st.FloatingIPs.Put("leaves "+id, &catalogv1.FloatingIP{Meta: &argonv1.Meta{Id: "leaves " + id, Name: id}, PendingReleases: []*catalogv1.FloatingIPRelease{{ServerId: id}}})
		machine("has a disk on "+id, &catalogv1.Assignment{ServerId: "other"}, "replica on "+id)
	}
	for _, id := range []string{"runs on me", "has a disk on other"} {
		st.Machines.Get(id).Spec.Networks = []*argonv1.NetworkInterface{{NetworkId: "shop"}}
	}
	machine("published", &catalogv1.Assignment{ServerId: "other"}).Spec.Ports = []*argonv1.PublishedPort{{ClusterPort: 80}}
	st.Relink()
	p := &followerState{serverID: "me", roster: &roster{}}
	news, err := p.advance(st, Changes{All: true}, nil)
	got := formatRefs(applyUpdates(t, NewState(), news, err))
	const want = "[checkpoint checkpoint of me floating-ip leads to me floating-ip leaves me image image of me " + "machine comes to me machine has a disk on me machine has a disk on other machine published machine ran on me machine runs on me " + "network outside me " + "server me server other " + "volume disk of me volume disk that comes to me volume memory of me volume parent of me volume replica on me]"
	if got != want {
		t.Errorf("scope:\n%s\nwant\n%s", got, want)
	}
	// A change to a record that is irrelevant to the server costs nothing and is not sent.
	next := st.Clone()
	next.Machines.Put("runs on other", proto.CloneOf(next.Machines.Get("runs on other")))
	changes := Changes{Refs: map[Ref]struct{}{{KindMachine, "runs on other"}: {}}}
	if p.scope.changedBy(next, changes) {
		t.Error("change to another server's machine triggers a scope recomputation")
	}
	if news, err := p.advance(next, changes, nil); err != nil || len(news) > 0 {
		t.Errorf("updates for another server's machine: %v, %v", news, err)
	}
	// When a machine whose volume has a replica on this server changes, the server is sent only
	// that machine's record.
	next = next.Clone()
	near := proto.CloneOf(next.Machines.Get("has a disk on me"))
	near.Status = &catalogv1.MachineStatus{Reason: "new"}
	next.Machines.Put("has a disk on me", near)
	changes = Changes{Refs: map[Ref]struct{}{{KindMachine, "has a disk on me"}: {}}}
	if left := p.scope.structuralChanges(next, changes); len(left.Refs) > 0 {
		t.Errorf("neighbor with unchanged references triggers a scope recomputation: %v", left)
	}
	if news, err := p.advance(next, changes, nil); err != nil || len(news) != 1 {
		t.Errorf("updates for a neighbor: %v, %v", news, err)
	}
	// If a remote machine merely shares a network with a local machine, the server is sent only the
	// remote machine's location.
	for _, c := range []struct {
		change func(*catalogv1.Machine)
		told   int
	}{
		{func(m *catalogv1.Machine) { m.Status = &catalogv1.MachineStatus{Reason: "new"} }, 0},
		{func(m *catalogv1.Machine) { m.Assignment.ServerId = "another" }, 1},
	} {
		next = next.Clone()
		member := proto.CloneOf(next.Machines.Get("has a disk on other"))
		c.change(member)
		next.Machines.Put("has a disk on other", member)
		changes = Changes{Refs: map[Ref]struct{}{{KindMachine, "has a disk on other"}: {}}}
		if p.scope.changedBy(next, changes) {
			t.Error("machine that only shares a network triggers a scope recomputation")
		}
		if news, err := p.advance(next, changes, nil); err != nil || len(news) != c.told {
			t.Errorf("updates for a machine in a shared network: %v, %v; want %d records", news, err, c.told)
		}
	}
	// Once a local machine joins a network, the server is sent the machines in that network.
	for _, joins := range []struct {
		id   string
		told int
	}{{"comes to other", 0}, {"runs on me", 2}} {
		next = next.Clone()
		m := proto.CloneOf(next.Machines.Get(joins.id))
		m.Spec.Networks = append(m.Spec.Networks, &argonv1.NetworkInterface{NetworkId: "lab"})
		next.Machines.Put(joins.id, m)
		if news, err := p.advance(next, Changes{Refs: map[Ref]struct{}{{KindMachine, joins.id}: {}}}, nil); err != nil || len(news) != joins.told {
			t.Errorf("updates after %s joined a network: %v, %v; want %d records", joins.id, news, err, joins.told)
		}
	}
	// Change only which machine uses a volume. This leaves the volume's index keys the same,
	// because they name the attaching server and not the machine. The set of records that the
	// server receives must be updated anyway.
	next = next.Clone()
	attached := proto.CloneOf(next.Volumes.Get("replica on me"))
	attached.Attachment = &argonv1.Attachment{ServerId: "other", MachineId: "comes to other"}
	next.Volumes.Put("replica on me", attached)
	changes = Changes{Refs: map[Ref]struct{}{{KindVolume, "replica on me"}: {}}}
	if _, err := p.advance(next, changes, nil); err != nil {
		t.Fatal(err)
	}
	next = next.Clone()
	attached = proto.CloneOf(attached)
	attached.Attachment.MachineId = "runs on other"
	next.Volumes.Put("replica on me", attached)
	if news, err := p.advance(next, changes, nil); err != nil || len(news) != 3 {
		t.Errorf("updates for a volume attached by another machine: %v, %v", news, err)
	}
}

// BenchmarkPart measures the size of the initial update for a non-voting server, in clusters with
// 20 machines and 40 volumes per server.
func BenchmarkPart(b *testing.B) {
	for _, servers := range []int{50, 500, 5000} {
		st := NewState()
		id := func(kind string, n int) string { return fmt.Sprintf("%s%025d", kind, n) }
		for s := range servers {
			st.Servers.Put(id("s", s), &argonv1.Server{Meta: &argonv1.Meta{Id: id("s", s), Name: id("s", s)}, Roles: record.AllRoles(), Address: "192.0.2.1:7440", Version: "1"})
		}
		for v := range 40 * servers {
			st.Volumes.Put(id("v", v), &catalogv1.Volume{Meta: &argonv1.Meta{Id: id("v", v), Name: id("v", v)}, Replicas: []*argonv1.Replica{
				{Id: 1, ServerId: id("s", v%servers)}, {Id: 2, ServerId: id("s", (v+7)%servers)},
			}})
		}
		for m := range 20 * servers {
			st.Machines.Put(id("m", m), &catalogv1.Machine{
				Meta: &argonv1.Meta{Id: id("m", m), Name: id("m", m)}, Spec: &argonv1.MachineSpec{VolumeIds: []string{id("v", m)}},
				Assignment: &catalogv1.Assignment{ServerId: id("s", m%servers)},
			})
		}
		b.Run(fmt.Sprintf("servers=%d", servers), func(b *testing.B) {
			var size, small int
			for b.Loop() {
				news, err := (&followerState{serverID: id("s", 0), roster: &roster{}}).advance(st, Changes{All: true}, nil)
				if err != nil {
					b.Fatal(err)
				}
				size, small = 0, 0
				for _, r := range news {
					if size += len(r.GetValue()); r.GetKind() == KindServer {
						small += len(r.GetValue())
					}
				}
			}
			b.ReportMetric(float64(size-small)/1024, "KiB-own")
			b.ReportMetric(float64(small)/1024, "KiB-servers")
		})
	}
}

// A server that runs a bus receives the records of its project's apps, including new ones. Other
// servers do not.
func TestBusNeedsApps(t *testing.T) {
	st := NewState()
	st.Machines.Put("b", &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "b"}, Kind: record.KindContainer, Spec: &argonv1.MachineSpec{Container: &argonv1.Container{Bus: true}},
		InstanceOf: &argonv1.InstanceOf{AppId: "bus"}, Assignment: &catalogv1.Assignment{ServerId: "s1"},
	})
	st.Apps.Put("web", &catalogv1.App{Meta: &argonv1.Meta{Id: "web", Name: "web"}})
	st.Apps.Put("foreign", &catalogv1.App{Meta: &argonv1.Meta{Id: "foreign", Name: "web", Project: "corp"}})
	st = st.Relink()
	next := st.Clone()
	next.Apps.Put("new", &catalogv1.App{Meta: &argonv1.Meta{Id: "new", Name: "new"}})
	for server, want := range map[string]bool{"s1": true, "s2": false} {
		near := computeScope(st, server, nil)
		if near.extent(Ref{KindApp, "foreign"}, st.Apps.Get("foreign")) != extentNone {
			t.Errorf("%s receives an app of another project", server)
		}
		if has := near.extent(Ref{KindApp, "web"}, st.Apps.Get("web")) == extentFull; has != want {
			t.Errorf("%s receives an app: %v", server, has)
		}
		if has := near.changedBy(next, Changes{Refs: map[Ref]struct{}{{KindApp, "new"}: {}}}); has != want {
			t.Errorf("%s receives a new app: %v", server, has)
		}
	}
}

// An instance's server and the bus's server must agree on its NATS account.
func TestAppsBringTheirProject(t *testing.T) {
	st := NewState()
	meta := func(id string) *argonv1.Meta { return &argonv1.Meta{Id: id, Name: id, Project: "corp"} }
	st.Projects.Put("P", &catalogv1.Project{Meta: &argonv1.Meta{Id: "P", Name: "corp"}})
	st.Apps.Put("web", &catalogv1.App{Meta: meta("web")})
	st.Machines.Put("web-1", &catalogv1.Machine{
		Meta: meta("web-1"), InstanceOf: &argonv1.InstanceOf{AppId: "web"}, Assignment: &catalogv1.Assignment{ServerId: "s1"},
	})
	st.Machines.Put("b", &catalogv1.Machine{
		Meta: meta("b"), Spec: &argonv1.MachineSpec{Container: &argonv1.Container{Bus: true}},
		InstanceOf: &argonv1.InstanceOf{AppId: "bus"}, Assignment: &catalogv1.Assignment{ServerId: "s2"},
	})
	for server, want := range map[string]extent{"s1": extentFull, "s2": extentFull, "s3": extentNone} {
		if got := computeScope(st, server, nil).extent(Ref{KindProject, "P"}, st.Projects.Get("P")); got != want {
			t.Errorf("%s receives the project with the extent %d, want %d", server, got, want)
		}
	}
}

// Only a server that serves routes gets their certificates. Any other gets the routes to its own workloads.
func TestRouteScope(t *testing.T) {
	st := NewState()
	st.Servers.Put("public", &argonv1.Server{Roles: record.AllRoles()})
	st.Servers.Put("relay", &argonv1.Server{Roles: []argonv1.Role{record.RoleCompute}})
	st.Machines.Put("m", &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "m"}, InstanceOf: &argonv1.InstanceOf{AppId: "app"}, Assignment: &catalogv1.Assignment{ServerId: "relay"},
	})
	st.Routes.Put("r", &catalogv1.Route{Meta: &argonv1.Meta{Id: "r"}, Spec: &argonv1.RouteSpec{Host: "h", App: "app"}})
	st.Secrets.Put("key", &catalogv1.Secret{Meta: &argonv1.Meta{Id: "key", Name: record.RouteCertificateSecret("h"), Project: record.InternalProject}})
	for server, want := range map[string][3]bool{"public": {true, true, true}, "relay": {true, true, false}, "other": {}} {
		var got [3]bool
		for i, ref := range []Ref{{KindRoute, "r"}, {KindMachine, "m"}, {KindSecret, "key"}} {
			_, got[i] = computeScope(st, server, nil).refs[ref]
		}
		if got != want {
			t.Errorf("server %s gets the route, the instance and the key: %v, want %v", server, got, want)
		}
	}
}

func TestScopeFollowsRouteTargets(t *testing.T) {
	st := NewState()
	for id, server := range map[string]string{"here": "relay", "there": "other"} {
		st.Machines.Put(id, &catalogv1.Machine{Meta: &argonv1.Meta{Id: id}, Assignment: &catalogv1.Assignment{ServerId: server}})
	}
	p, kept := &followerState{serverID: "relay", roster: &roster{}}, NewState()
	updates, err := p.advance(st, Changes{All: true}, nil)
	kept = applyUpdates(t, kept, updates, err)
	for _, target := range []string{"here", "there", "here"} {
		st = st.Clone()
		st.Routes.Put("r", &catalogv1.Route{Meta: &argonv1.Meta{Id: "r"}, Spec: &argonv1.RouteSpec{Machine: target}})
		updates, err := p.advance(st, Changes{Refs: map[Ref]struct{}{{KindRoute, "r"}: {}}}, nil)
		if kept = applyUpdates(t, kept, updates, err); kept.Routes.Has("r") != (target == "here") {
			t.Errorf("with the target %s, the server has the route: %v", target, kept.Routes.Has("r"))
		}
	}
}
