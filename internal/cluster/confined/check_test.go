package confined

import (
	"bytes"
	"encoding/base64"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

type (
	server     = argonv1.Server
	machine    = catalogv1.Machine
	volume     = catalogv1.Volume
	image      = catalogv1.Image
	checkpoint = catalogv1.Checkpoint
	floatingIP = catalogv1.FloatingIP
)

func wireGuardKey(fill byte) string {
	return base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{fill}, 32))
}

// fixture returns a catalog with two servers: the confined server "me" and the server "other". Each
// server runs a machine that has an attached volume and a requested checkpoint. Server "me" also
// has replicas of other volumes.
func fixture() *catalog.State {
	st := catalog.NewState()
	meta := func(id string) *argonv1.Meta { return &argonv1.Meta{Id: id, Name: id, Revision: 7} }
	on := func(id uint32, serverID string, state argonv1.ReplicaState) *argonv1.Replica {
		return &argonv1.Replica{Id: id, ServerId: serverID, State: state}
	}
	addMachine := func(id string, a *catalogv1.Assignment, volumeIDs ...string) {
		st.Machines.Put(id, &machine{
			Meta: meta(id), Spec: &argonv1.MachineSpec{VolumeIds: volumeIDs}, Assignment: a,
			Run: &catalogv1.MachineRun{Desired: desiredRunning}, Status: &catalogv1.MachineStatus{},
		})
	}
	for i, id := range []string{"me", "other"} {
		st.Servers.Put(id, &server{
			Meta: meta(id), Roles: record.AllRoles(), Address: "192.0.2." + string(rune('1'+i)),
			Encryption: &argonv1.Encryption{PublicKey: wireGuardKey(byte(i))}, Disks: []*argonv1.Disk{{Name: "d", Leaving: true}},
		})
		record.SetRole(st.Servers.Get(id), record.RoleVote, id != "me")
		st.Leases.Put(id, &argonv1.Lease{ServerId: id})
		addMachine("m-"+id, &catalogv1.Assignment{ServerId: id, Epoch: 1}, "v-"+id)
		st.Volumes.Put("v-"+id, &volume{
			Meta: meta("v-" + id), Epoch: 1, SizeBytes: 10, Attachment: &argonv1.Attachment{ServerId: id, MachineId: "m-" + id},
			Replicas: []*argonv1.Replica{on(1, "me", inSync), on(2, "other", inSync)}, Base: &argonv1.Base{ImageId: "base"},
			Snapshots: []*argonv1.Snapshot{{Id: 1, State: argonv1.SnapshotState_SNAPSHOT_STATE_READY}}, NextSnapshotId: 2,
		})
		st.Checkpoints.Put("c-"+id, &checkpoint{Meta: meta("c-" + id), MachineId: "m-" + id, State: checkpointRequested})
	}
	st.Checkpoints.Put("taking", &checkpoint{Meta: meta("taking"), MachineId: "m-me", State: checkpointTaking, ServerId: "me"})
	addMachine("stopped", &catalogv1.Assignment{LastServerId: "me"})
	addMachine("unplugging", &catalogv1.Assignment{
		ServerId: "me", ActiveHardware: &argonv1.Hardware{Networks: []*argonv1.Device{{Id: "a", Mtu: 1400}}},
	})
	addMachine("sized", &catalogv1.Assignment{ServerId: "me"})
	st.Machines.Get("sized").Spec = &argonv1.MachineSpec{Cpus: 1, MaxCpus: 4, MemoryBytes: 100 << 20, MaxMemoryBytes: 400 << 20}
	st.Machines.Get("sized").Spec.Networks = []*argonv1.NetworkInterface{{Mac: "52:54:00:00:00:01"}}
	addMachine("shrunk", &catalogv1.Assignment{ServerId: "me", ActiveHardware: &argonv1.Hardware{Cpus: 8, MemoryBytes: 800 << 20}})
	addMachine("arriving", &catalogv1.Assignment{ServerId: "other", Migration: &argonv1.Migration{Id: "x", ToServerId: "me", Epoch: 2, Phase: copying}})
	addMachine("leaving", &catalogv1.Assignment{ServerId: "me", Migration: &argonv1.Migration{Id: "x", ToServerId: "other", Epoch: 2, Phase: copying}})
	st.Volumes.Put("foreign", &volume{Meta: meta("foreign"), Epoch: 1, Replicas: []*argonv1.Replica{on(1, "other", inSync)}})
	st.Volumes.Put("idle", &volume{Meta: meta("idle"), Epoch: 1, Replicas: []*argonv1.Replica{on(1, "me", inSync)}})
	st.Volumes.Put("behind", &volume{Meta: meta("behind"), Epoch: 1, Replicas: []*argonv1.Replica{on(1, "other", inSync), on(2, "me", creating)}})
	releases := []*catalogv1.FloatingIPRelease{{ServerId: "me"}, {ServerId: "other"}}
	st.FloatingIPs.Put("moved", &floatingIP{Meta: meta("moved"), PendingReleases: releases})
	st.FloatingIPs.Put("foreign", &floatingIP{Meta: meta("foreign"), PendingReleases: releases[1:]})
	for _, id := range []string{"base", "unused"} {
		st.Images.Put(id, &image{Meta: meta(id), Source: "https://user:password@example.org/", Copies: []*argonv1.ImageCopy{{ServerId: "other"}}})
	}
	return st
}

// edit returns a changed copy of a record, as the test's confined server would send it.
func edit[T named](records *catalog.Records[T], id string, change func(T)) named {
	r := proto.CloneOf(catalog.NewState().Visible("me", records.Get(id)).(T))
	change(r)
	return r
}

func TestCheckUpdate(t *testing.T) {
	st := fixture()
	s := func(id string, change func(*server)) named { return edit(&st.Servers, id, change) }
	m := func(id string, change func(*machine)) named { return edit(&st.Machines, id, change) }
	v := func(id string, change func(*volume)) named { return edit(&st.Volumes, id, change) }
	i := func(id string, change func(*image)) named { return edit(&st.Images, id, change) }
	c := func(id string, change func(*checkpoint)) named { return edit(&st.Checkpoints, id, change) }
	f := func(id string, change func(*floatingIP)) named { return edit(&st.FloatingIPs, id, change) }
	attach := func(machineID string) func(*volume) {
		return func(v *volume) {
			v.Epoch, v.Generation, v.Attachment = v.Epoch+1, v.Generation+1, &argonv1.Attachment{ServerId: "me", MachineId: machineID}
		}
	}
	report := func(m *machine) { m.Status = &catalogv1.MachineStatus{ServerId: "me", Epoch: 1, Starts: 1} }
	guest := func(h *argonv1.Hardware) func(*machine) { return func(m *machine) { m.Assignment.ActiveHardware = h } }
	handOver := func(m *machine) {
		a := m.Assignment
		a.LastMigration = &argonv1.MigrationReport{Id: "x", FromServerId: a.ServerId, ToServerId: a.Migration.ToServerId}
		a.ServerId, a.Epoch, a.Migration = a.Migration.ToServerId, a.Migration.Epoch, nil
		m.Status.ServerId, m.Status.Epoch = a.ServerId, a.Epoch
	}
	decline := func(change func(*argonv1.MigrationReport)) named {
		return m("arriving", func(m *machine) {
			m.Assignment.Migration = nil
			m.Assignment.LastMigration = &argonv1.MigrationReport{Id: "x", FromServerId: "other", ToServerId: "me", Failure: "out of memory"}
			change(m.Assignment.LastMigration)
		})
	}
	begin := func(c *checkpoint) {
		c.State, c.ServerId, c.Epoch, c.Machine = checkpointTaking, "me", 1, proto.CloneOf(st.Machines.Get(c.MachineId))
		c.Machine.Status = nil
	}
	addCopy := func(i *image) { i.Copies = append(i.Copies, &argonv1.ImageCopy{ServerId: "me"}) }
	for _, tt := range []struct {
		name    string
		record  named
		refused string // A part of the error; empty if the change is allowed.
	}{
		{"own release", f("moved", func(a *floatingIP) { a.PendingReleases = a.PendingReleases[1:] }), ""},
		{"another server's release too", f("moved", func(a *floatingIP) { a.PendingReleases = nil }), "pending_releases"},
		{"own release and a removal", f("moved", func(a *floatingIP) { a.PendingReleases, a.Removing = a.PendingReleases[1:], true }), "removing"},
		{"another server's release", f("foreign", func(a *floatingIP) { a.PendingReleases = nil }), "does not have to release"},
		{"own facts", s("me", func(s *server) { s.Version, s.Used = "2", &argonv1.Resources{Cpus: 1} }), ""},
		{"own new address", s("me", func(s *server) { s.Address, s.AddressChanges = "192.0.2.9", 1 }), ""},
		{"own shutdown", s("me", func(s *server) { s.Drain = &argonv1.Drain{Leaving: true} }), ""},
		{"own name", s("me", func(s *server) { s.Meta.Name = "server.argon.internal" }), "meta.name"},
		{"own labels", s("me", func(s *server) { s.Meta.Labels = map[string]string{"pci": "yes"} }), "meta.labels"},
		{"own zone", s("me", func(s *server) { s.Zone = "z" }), "zone"},
		{"own vote role", s("me", func(s *server) { record.SetRole(s, record.RoleVote, true) }), "roles"},
		{"own store role", s("me", func(s *server) { record.SetRole(s, record.RoleStore, false) }), "roles"},
		{"own etcd role", s("me", func(s *server) { s.VoterRole = argonv1.VoterRole_VOTER_ROLE_VOTER }), "voter_role"},
		{"own certificate", s("me", func(s *server) { s.CertificateSerial = "1" }), "certificate_serial"},
		{"own port", s("me", func(s *server) { s.ApiPort = 1 }), "api_port"},
		{"an empty list of roles", s("me", func(s *server) { s.Roles = nil }), "roles"},
		{"an unknown role", s("me", func(s *server) { s.Roles = append(s.Roles, 99) }), "roles"},
		{"own capabilities", s("me", func(s *server) { s.Capabilities = []argonv1.Capability{1, 4, 60} }), ""},
		{"duplicate capabilities", s("me", func(s *server) { s.Capabilities = []argonv1.Capability{1, 1} }), "capabilities"},
		{"a negative capability", s("me", func(s *server) { s.Capabilities = []argonv1.Capability{-1} }), "capabilities"},
		{"a capability out of range", s("me", func(s *server) { s.Capabilities = []argonv1.Capability{65} }), "capabilities"},
		{"another server's capabilities", s("other", func(s *server) { s.Capabilities = []argonv1.Capability{1} }), "another server"},
		{"a reserved address", s("me", func(s *server) { s.Address, s.AddressChanges = "Server.Argon.Internal", 1 }), "invalid address"},
		{"a wildcard address", s("me", func(s *server) { s.Address, s.AddressChanges = "*.argon.internal", 1 }), "invalid address"},
		{"a loopback address", s("me", func(s *server) { s.Address, s.AddressChanges = "127.0.0.1", 1 }), "loopback"},
		{"a loopback name", s("me", func(s *server) { s.Address, s.AddressChanges = "localhost", 1 }), "loopback"},
		{"another server's address", s("me", func(s *server) { s.Address, s.AddressChanges = "::ffff:192.0.2.2", 1 }), "of server other"},
		{"another server's address for data", s("me", func(s *server) { s.DataAddress = "192.0.2.2" }), "of server other"},
		{"another server's WireGuard key", s("me", func(s *server) { s.Encryption.PublicKey = wireGuardKey(1) }), "of server other"},
		{"a malformed WireGuard key", s("me", func(s *server) { s.Encryption.PublicKey = wireGuardKey(1) + "\n" }), "invalid WireGuard key"},
		{"too many disks", s("me", func(s *server) { s.Disks = slices.Repeat(s.Disks, maxDisks+1) }), "report 129 disks"},
		{"undoing a disk's removal", s("me", func(s *server) { s.Disks[0].Leaving = false }), "removal of disk"},
		{"an evacuation", s("me", func(s *server) { s.Drain = &argonv1.Drain{Leaving: true, Evacuate: true} }), "drain"},
		{"a huge server record", s("me", func(s *server) { s.Version = strings.Repeat("x", maxServer) }), "bytes"},
		{"an invalid time", s("me", func(s *server) { s.CertificateExpires = &timestamppb.Timestamp{Nanos: -1} }), "Timestamp"},
		{"an unknown field", s("me", func(s *server) { s.ProtoReflect().SetUnknown([]byte{0xf8, 0x7f, 1}) }), "unknown"},
		{"another server", s("other", func(s *server) { s.Version = "2" }), "another server"},

		{"own machine's status", m("m-me", report), ""},
		{"own machine powers off", m("m-me", func(m *machine) { m.Run.Desired = desiredStopped }), ""},
		{"handing over as the source", m("leaving", handOver), ""},
		{"handing over as the target", m("arriving", handOver), "assignment.server_id"},
		{"declining as the target", decline(func(*argonv1.MigrationReport) {}), ""},
		{"reporting success without a handover", decline(func(r *argonv1.MigrationReport) { r.Failure = "" }), "assignment.migration"},
		{"reporting an operator's cancellation", decline(func(r *argonv1.MigrationReport) { r.Cancelled = true }), "assignment.migration"},
		{"reporting another drain", decline(func(r *argonv1.MigrationReport) { r.DrainSince = timestamppb.Now() }), "assignment.migration"},
		{"reporting another source", decline(func(r *argonv1.MigrationReport) { r.FromServerId = "me" }), "assignment.migration"},
		{"reporting another target", decline(func(r *argonv1.MigrationReport) { r.ToServerId = "other" }), "assignment.migration"},
		{"status as the target", m("arriving", report), "status"},
		{"removing own machine", m("m-me", func(m *machine) { m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED }), "run.desired"},
		{"own machine's spec", m("m-me", func(m *machine) { m.Spec.Cpus++ }), "spec.cpus"},
		{"own machine's labels", m("m-me", func(m *machine) { m.Meta.Labels = map[string]string{"a": "b"} }), "meta.labels"},
		{"own machine's epoch", m("m-me", func(m *machine) { m.Assignment.Epoch++ }), "assignment.epoch"},
		{"ordering a migration", m("m-me", func(m *machine) { m.Assignment.Migration = &argonv1.Migration{ToServerId: "other"} }), "assignment.migration"},
		{"a foreign disk in the spec", m("m-me", func(m *machine) { m.Spec.VolumeIds = []string{"foreign"} }), "spec.volume_ids"},
		{"a foreign disk in the guest", m("m-me", func(m *machine) {
			m.Assignment.ActiveHardware = &argonv1.Hardware{Disks: []*argonv1.Device{{Id: "foreign"}}}
		}), "add volume"},
		{"a NIC of the machine in the guest", m("sized", guest(&argonv1.Hardware{Networks: []*argonv1.Device{{Id: "52:54:00:00:00:01"}}})), ""},
		{"another NIC in the guest", m("sized", guest(&argonv1.Hardware{Networks: []*argonv1.Device{{Id: "52:54:00:00:00:02"}}})), "add NIC"},
		{"keeping a removed NIC", m("unplugging", guest(&argonv1.Hardware{Seed: true, Networks: []*argonv1.Device{{Id: "a", Mtu: 1400}}})), ""},
		{"a user-mode NIC", m("unplugging", guest(&argonv1.Hardware{Networks: []*argonv1.Device{{Id: "a", Mtu: 1400, UserMode: true}}})), "add NIC"},
		{"a guest as large as its spec allows", m("sized", guest(&argonv1.Hardware{Cpus: 4, MaxCpus: 4, MemoryBytes: 400 << 20, MaxMemoryBytes: 400 << 20, BootMemoryBytes: 100 << 20})), ""},
		{"a guest that was started before its spec shrank", m("shrunk", guest(&argonv1.Hardware{Cpus: 8, MemoryBytes: 800 << 20, Seed: true})), ""},
		{"a known CPU model", m("sized", guest(&argonv1.Hardware{CpuModel: "EPYC-Rome"})), ""},
		{"CPU options in the model", m("sized", guest(&argonv1.Hardware{CpuModel: "host,+vmx"})), "CPU model"},
		{"more CPUs for the guest", m("sized", guest(&argonv1.Hardware{Cpus: 5})), "CPUs"},
		{"a higher CPU maximum", m("sized", guest(&argonv1.Hardware{MaxCpus: 5})), "CPUs"},
		{"more memory for the guest", m("sized", guest(&argonv1.Hardware{MemoryBytes: 401 << 20})), "memory"},
		{"a higher memory maximum", m("sized", guest(&argonv1.Hardware{MaxMemoryBytes: 401 << 20})), "memory"},
		{"more boot memory", m("sized", guest(&argonv1.Hardware{BootMemoryBytes: 401 << 20})), "memory"},
		{"resuming from a foreign checkpoint", m("m-me", func(m *machine) { m.Run.Resume = &argonv1.Resume{CheckpointId: "c-other"} }), "run.resume"},
		{"a missing part", m("m-me", func(m *machine) { m.Run = nil }), "remove a part"},
		{"a foreign machine's status", m("m-other", report), "assigned elsewhere"},
		{"taking a foreign machine", m("m-other", func(m *machine) { m.Assignment.ServerId = "me" }), "assigned elsewhere"},
		{"taking a machine that ran here", m("stopped", func(m *machine) { m.Assignment.ServerId = "me" }), "assigned elsewhere"},

		{"attaching own machine's disk", v("v-me", attach("m-me")), ""},
		{"attaching for a resync", v("idle", attach("")), ""},
		{"a generation that would wrap around", v("v-me", func(v *volume) { v.Generation = math.MaxUint64 }), "generation"},
		{"dropping a replica as the primary", v("v-me", func(v *volume) { v.Replicas[1].State, v.Generation = outOfSync, 1 }), ""},
		{"creating own replica", v("behind", func(v *volume) { v.Replicas[1].State = outOfSync }), ""},
		{"attaching a foreign volume", v("foreign", attach("")), "not assigned"},
		{"attaching a foreign volume to own machine", v("foreign", attach("m-me")), "not assigned"},
		{"attaching with a replica out of sync", v("behind", attach("")), "not assigned"},
		{"attaching a foreign machine's disk", v("v-other", attach("")), "not assigned"},
		{"attaching for a foreign machine", v("v-other", attach("m-other")), "not assigned"},
		{"attaching in the same epoch", v("idle", func(v *volume) { v.Attachment = &argonv1.Attachment{ServerId: "me"} }), "attachment"},
		{"skipping epochs", v("v-me", func(v *volume) { attach("m-me")(v); v.Epoch = 1 << 60 }), "epoch"},
		{"declaring own replica in sync", v("behind", func(v *volume) { v.Replicas[1].State = inSync }), "replicas"},
		{"dropping a replica as a secondary", v("v-other", func(v *volume) { v.Replicas[1].State = outOfSync }), "replicas"},
		{"ending a foreign attachment", v("v-other", func(v *volume) { v.Attachment = nil }), "attachment"},
		{"adding own replica", v("foreign", func(v *volume) { v.Replicas = append(v.Replicas, &argonv1.Replica{Id: 2, ServerId: "me"}) }), "replicas"},
		{"a foreign base", v("v-me", func(v *volume) { v.Base = &argonv1.Base{VolumeId: "foreign"} }), "base"},
		{"removing own volume", v("v-me", func(v *volume) { v.Removing = true }), "removing"},
		{"unrequested resize", v("v-me", func(v *volume) { v.SizeBytes++ }), "size_bytes"},
		{"a checkpoint's snapshot", v("v-me", snapshot(0)), ""},
		{"a snapshot outside the quota", v("v-me", func(v *volume) {
			snapshot(0)(v)
			v.Snapshots[len(v.Snapshots)-1].TemporaryFor = &argonv1.DaemonRun{ServerId: "me"}
		}), "snapshots"},
		{"a snapshot that is larger than its volume", v("v-me", snapshot(1<<62)), "snapshots"},
		{"deleting a snapshot", v("v-me", func(v *volume) { v.Snapshots = nil }), "snapshots"},
		{"unrequested rollback", v("v-me", func(v *volume) { v.RollbackTo = 1 }), "rollback_to"},

		{"beginning a checkpoint", c("c-me", begin), ""},
		{"a checkpoint with another spec", c("c-me", func(c *checkpoint) { begin(c); c.Machine.Spec.VolumeIds = []string{"foreign"} }), "differs"},
		{"a foreign checkpoint", c("c-other", begin), "not taking"},
		{"claiming a snapshot", c("taking", func(c *checkpoint) { c.Snapshots = map[string]uint32{"v-other": 1} }), "claim snapshot"},
		{"a foreign memory volume", c("taking", func(c *checkpoint) { c.MemoryVolumeId = "foreign" }), "memory_volume_id"},

		{"copying a base image", i("base", addCopy), ""},
		{"copying another image", i("unused", addCopy), "no volume"},
		{"an image's checksum", i("base", func(i *image) { i.Sha256 = "00" }), "sha256"},
		{"another server's copy", i("base", func(i *image) { i.Copies = nil }), "copies"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			changed, err := checkUpdate(st, "me", []named{tt.record})
			switch {
			case tt.refused == "" && (err != nil || len(changed) != 1):
				t.Errorf("got %d changes, %v; want one", len(changed), err)
			case tt.refused != "" && (!errors.Is(err, errDenied) || !strings.Contains(err.Error(), tt.refused)):
				t.Errorf("got %v, want a refusal with %q", err, tt.refused)
			}
		})
	}
}

// Replicas refuse the requests that follow from such a size, which would end every later attachment.
func TestPrimaryCannotRecordAnInvalidSize(t *testing.T) {
	const size = 1 << 20
	for requested, valid := range map[uint64]bool{0: false, 1: false, size + 1: false, 2 * size: true} {
		was := &volume{
			SizeBytes: size, DesiredSizeBytes: 2 * size,
			Snapshots: []*argonv1.Snapshot{{Id: 1, SizeBytes: size, State: argonv1.SnapshotState_SNAPSHOT_STATE_CREATING}},
		}
		is, next := proto.CloneOf(was), proto.CloneOf(was)
		is.SizeBytes, is.Snapshots[0].SizeBytes, is.Snapshots[0].State = requested, requested, argonv1.SnapshotState_SNAPSHOT_STATE_READY
		primary(was, is, next)
		if grown, taken := next.SizeBytes != size, record.Taken(next.Snapshots[0]); grown != valid || taken != valid {
			t.Errorf("with %d bytes, the volume has grown: %t; the snapshot is taken: %t", requested, grown, taken)
		}
	}
}

func TestPrimaryCannotPostdateASnapshot(t *testing.T) {
	was := &volume{Generation: 5, Snapshots: []*argonv1.Snapshot{{Id: 1, SizeBytes: 4096, State: argonv1.SnapshotState_SNAPSHOT_STATE_CREATING}}}
	is, next := proto.CloneOf(was), proto.CloneOf(was)
	is.Snapshots[0].State, is.Snapshots[0].Generation = argonv1.SnapshotState_SNAPSHOT_STATE_READY, 6
	primary(was, is, next)
	if got := next.Snapshots[0].GetGeneration(); got != 5 {
		t.Errorf("the snapshot may have generation %d, want that of its volume", got)
	}
}

func TestCheckUpdateRevisions(t *testing.T) {
	st := fixture()
	at := func(id string, revision int64) named {
		return edit(&st.Servers, "other", func(s *server) { s.Meta.Id, s.Meta.Revision = id, revision })
	}
	for _, tt := range []struct {
		name   string
		record named
		want   error
	}{
		{"older than the state", at("other", 6), catalog.ErrConflict},
		{"newer than the state", at("other", 8), errStale},
		{"a new record", at("new", 0), catalog.ErrNotFound},
		{"unchanged, which must not cause conflicts for others", at("other", 7), nil},
	} {
		if changed, err := checkUpdate(st, "me", []named{tt.record}); !errors.Is(err, tt.want) || len(changed) > 0 {
			t.Errorf("%s: got %d changes, %v; want none, %v", tt.name, len(changed), err, tt.want)
		}
	}
}

// A confined server reads an image record without its source URL. Writing the record back must not
// erase the URL.
func TestUpdateKeepsImageSource(t *testing.T) {
	st := fixture()
	changed, err := checkUpdate(st, "me", []named{edit(&st.Images, "base", func(i *image) {
		i.Copies = append(i.Copies, &argonv1.ImageCopy{ServerId: "me"})
	})})
	if err != nil {
		t.Fatal(err)
	}
	if got, want := changed[0].(*image).GetSource(), st.Images.Get("base").GetSource(); got != want {
		t.Errorf("source is %q, want %q", got, want)
	}
}

func TestFailoverTargetReportsOnlyItsImages(t *testing.T) {
	st := fixture()
	other := st.Machines.Get("m-other")
	other.Spec.Container = &argonv1.Container{ImageId: "base", Environment: []string{"PASSWORD=secret"}}
	report := func(m *catalogv1.Machine) {
		m.FailoverTarget = &catalogv1.FailoverTarget{ServerId: "me", ReadyImageIds: []string{"base"}}
	}
	if _, err := checkUpdate(st, "me", []named{edit(&st.Machines, "m-other", report)}); err == nil {
		t.Error("a server has made itself a target")
	}
	other.FailoverTarget = &catalogv1.FailoverTarget{ServerId: "me"}
	changed, err := checkUpdate(st, "me", []named{edit(&st.Machines, "m-other", report)})
	if err != nil || !proto.Equal(changed[0].(*catalogv1.Machine).GetSpec(), other.GetSpec()) {
		t.Errorf("the report gave %v, %v; want the unchanged spec", changed, err)
	}
	other.FailoverTarget.Error = "first"
	for name, change := range map[string]func(*catalogv1.Machine){
		"error":      func(m *catalogv1.Machine) { m.FailoverTarget.Error = "second" },
		"images":     func(m *catalogv1.Machine) { m.FailoverTarget.ReadyImageIds = []string{"unused"} },
		"status":     func(m *catalogv1.Machine) { m.Status.Reason = "x" },
		"assignment": func(m *catalogv1.Machine) { m.Assignment.ServerId = "me" },
		"spec":       func(m *catalogv1.Machine) { m.Spec.Container.Environment = []string{"A=b"} },
		"guess":      func(m *catalogv1.Machine) { m.Spec = other.GetSpec() },
		"target":     func(m *catalogv1.Machine) { m.FailoverTarget.ServerId = "other" },
	} {
		if _, err := checkUpdate(st, "me", []named{edit(&st.Machines, "m-other", change)}); err == nil {
			t.Errorf("the target has changed the %s", name)
		}
	}
}

func TestMachineTakesOverConfinedMaintenance(t *testing.T) {
	for _, confined := range []bool{true, false} {
		st := fixture()
		record.SetRole(st.Servers.Get("other"), record.RoleVote, !confined)
		st.Volumes.Get("v-me").Attachment = &argonv1.Attachment{ServerId: "other"}
		_, err := checkUpdate(st, "me", []named{edit(&st.Volumes, "v-me", func(v *volume) {
			v.Epoch, v.Generation, v.Attachment = v.Epoch+1, v.Generation+1, &argonv1.Attachment{ServerId: "me", MachineId: "m-me"}
		})})
		if (err == nil) != confined {
			t.Errorf("primary confined = %v: got %v", confined, err)
		}
	}
}

// A confined server clears the former server when it starts a guest, but cannot name one.
func TestFormerServer(t *testing.T) {
	for to, allowed := range map[string]bool{"": true, "me": false} {
		st := fixture()
		st.Machines.Get("m-me").Assignment.FormerServerId = "other"
		r := edit(&st.Machines, "m-me", func(m *machine) { m.Assignment.FormerServerId = to })
		if _, err := checkUpdate(st, "me", []named{r}); (err == nil) != allowed {
			t.Errorf("former server %q: got %v", to, err)
		}
	}
}

// A confined server can always clear its own unfenced flags, but sets them only if an operator has
// asked for that.
func TestUnfencedFlags(t *testing.T) {
	for _, tt := range []struct {
		owner               string
		asked, set, allowed bool
	}{
		{owner: "me", asked: true, set: true, allowed: true},
		{owner: "me", asked: true, allowed: true},
		{owner: "me", allowed: true},
		{owner: "me", set: true},
		{owner: "other", asked: true, set: true},
		{owner: "other"},
	} {
		st := fixture()
		m := st.Machines.Get("m-" + tt.owner)
		st.Servers.Get(tt.owner).Unfenced, m.Assignment.Unfenced = !tt.set, !tt.set
		if tt.asked {
			st.Cluster, m.Spec.OnFailure = &argonv1.Cluster{HaPaused: timestamppb.Now()}, argonv1.FailoverPolicy_FAILOVER_POLICY_STAY
		}
		for _, r := range []named{
			edit(&st.Servers, tt.owner, func(s *server) { s.Unfenced = tt.set }),
			edit(&st.Machines, "m-"+tt.owner, func(m *machine) { m.Assignment.Unfenced = tt.set }),
		} {
			if _, err := checkUpdate(st, "me", []named{r}); (err == nil) != tt.allowed {
				t.Errorf("%+v, record %s: got %v", tt, r.GetMeta().GetId(), err)
			}
		}
	}
}

func TestRestoreProgress(t *testing.T) {
	st := fixture()
	st.Volumes.Get("v-me").Restore, st.Volumes.Get("v-other").Restore = &argonv1.VolumeRestore{Target: "t"}, &argonv1.VolumeRestore{Target: "t"}
	st.Volumes.Get("idle").Attachment = &argonv1.Attachment{ServerId: "me"}
	for name, tt := range map[string]struct {
		id      string
		change  func(*volume)
		allowed bool
	}{
		"progress":        {"v-me", func(v *volume) { v.Restore.Filled, v.Restore.Problem = []byte{1}, "slow" }, true},
		"finish":          {"v-me", func(v *volume) { v.Restore, v.LostRanges = nil, []*argonv1.ByteRange{{End: 1}} }, true},
		"another blob":    {"v-me", func(v *volume) { v.Restore.Blob = &argonv1.BackupBlob{Scope: "x"} }, false},
		"huge bitmap":     {"v-me", func(v *volume) { v.Restore.Filled = make([]byte, 1<<20) }, false},
		"not the primary": {"v-other", func(v *volume) { v.Restore = nil }, false},
		"new restore":     {"idle", func(v *volume) { v.Restore = &argonv1.VolumeRestore{Target: "t"} }, false},
	} {
		if _, err := checkUpdate(st, "me", []named{edit(&st.Volumes, tt.id, tt.change)}); (err == nil) != tt.allowed {
			t.Errorf("%s: got %v, want allowed = %v", name, err, tt.allowed)
		}
	}
}

func TestRepairChangesHistoryID(t *testing.T) {
	for historyID, allowed := range map[uint64]bool{100: true, 99: false} {
		st := fixture()
		repair := func(v *volume) {
			v.Generation, v.HistoryId, v.Scrub = 100, historyID, &argonv1.Scrub{Requested: 1, Finished: 1, Repaired: 1}
		}
		if _, err := checkUpdate(st, "me", []named{edit(&st.Volumes, "v-me", repair)}); (err == nil) != allowed {
			t.Errorf("history ID %d: got %v, want allowed = %v", historyID, err, allowed)
		}
	}
}

func TestMachineVersionMustBePortable(t *testing.T) {
	st := fixture()
	st.Servers.Get("me").Qemu = &argonv1.QemuSupport{MachineVersions: []string{"99.9", "7.2", "2.4"}}
	st.Servers.Get("other").Qemu = &argonv1.QemuSupport{MachineVersions: []string{"7.2", "2.4"}}
	for version, portable := range map[string]bool{"7.2": true, "99.9": false, "2.4": false} {
		was := st.Machines.Get("m-me")
		is, next := proto.CloneOf(was), proto.CloneOf(was)
		is.MachineVersion = version
		if err := (checker{st: st, caller: "me"}).machine(was, is, next); err != nil || (next.GetMachineVersion() == version) != portable {
			t.Errorf("version %s: the record has %q, %v", version, next.GetMachineVersion(), err)
		}
	}
}

func TestPrimaryOnlyAdvancesItsStandby(t *testing.T) {
	remove := func(serverID string) func(*catalogv1.Assignment) {
		return func(a *catalogv1.Assignment) {
			a.Standby, a.Unprotected = nil, &catalogv1.Unprotected{ServerId: serverID}
		}
	}
	for name, tt := range map[string]struct {
		machine string
		change  func(*catalogv1.Assignment)
		allowed bool
	}{
		"validate":             {"m-me", func(a *catalogv1.Assignment) { a.Standby.Phase = record.StandbyValid }, true},
		"remove":               {"m-me", remove("other"), true},
		"blame another server": {"m-me", remove("third"), false},
		"shrink the standby":   {"m-me", func(a *catalogv1.Assignment) { a.ActiveHardware.MemoryBytes /= 2 }, false},
		"go back":              {"m-me", func(a *catalogv1.Assignment) { a.Standby.Phase = record.StandbyNamed }, false},
		"take over":            {"m-me", func(a *catalogv1.Assignment) { a.Standby.Phase = record.StandbyTakingOver }, false},
		"choose a server":      {"m-me", func(a *catalogv1.Assignment) { a.Standby.ServerId = "third" }, false},
		"validate, as standby": {"m-other", func(a *catalogv1.Assignment) { a.Standby.Phase = record.StandbyValid }, false},
	} {
		st := fixture()
		for id, standby := range map[string]string{"m-me": "other", "m-other": "me"} {
			m := st.Machines.Get(id)
			m.Spec.MemoryBytes = 1 << 30
			a := m.GetAssignment()
			a.ActiveHardware = record.HardwareOf(m)
			a.Standby = &catalogv1.Standby{Id: "s", ServerId: standby, Epoch: a.GetEpoch(), Phase: record.StandbySyncing}
		}
		update := edit(&st.Machines, tt.machine, func(m *machine) { tt.change(m.GetAssignment()) })
		if _, err := checkUpdate(st, "me", []named{update}); (err == nil) != tt.allowed {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestRecordsCannotBePadded(t *testing.T) {
	st := fixture()
	padded := timestamppb.Now()
	padded.ProtoReflect().SetUnknown(protowire.AppendBytes(protowire.AppendTag(nil, 99, protowire.BytesType), make([]byte, 1<<20)))
	for want, r := range map[string]named{
		"invalid Timestamp": edit(&st.Volumes, "v-me", func(v *volume) {
			v.Scrub = &argonv1.Scrub{Requested: 1, Finished: 1, FinishedAt: padded}
		}),
		"store a FailoverTarget": edit(&st.Checkpoints, "c-me", func(c *checkpoint) {
			c.State, c.ServerId, c.Epoch, c.Machine = checkpointTaking, "me", 1, proto.CloneOf(st.Machines.Get(c.MachineId))
			c.Machine.Status, c.Machine.FailoverTarget = nil, &catalogv1.FailoverTarget{Error: strings.Repeat("x", 1<<20)}
		}),
	} {
		if _, err := checkUpdate(st, "me", []named{r}); !errors.Is(err, errDenied) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// snapshot returns a change that adds the snapshot of a checkpoint, and overstates its size by extra bytes.
func snapshot(extra uint64) func(*volume) {
	return func(v *volume) {
		v.Snapshots = append(v.Snapshots, &argonv1.Snapshot{
			Id: v.NextSnapshotId, Name: "checkpoint-taking", Group: "taking", State: argonv1.SnapshotState_SNAPSHOT_STATE_CREATING,
			SizeBytes: v.SizeBytes + extra,
		})
		v.NextSnapshotId++
	}
}
