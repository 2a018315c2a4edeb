package volume

import (
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// threeServers returns a cluster of servers a, b and c, where c has no lease. Volume v has replicas
// on a and b and is detached.
func threeServers() (*catalog.State, *catalogv1.Volume) {
	st := catalog.NewState()
	for _, id := range []string{"a", "b", "c"} {
		st.Servers.Put(id, &argonv1.Server{Meta: &argonv1.Meta{Id: id, Name: id}, Roles: record.AllRoles()})
	}
	st.Leases.Put("a", &argonv1.Lease{})
	st.Leases.Put("b", &argonv1.Lease{})
	v := &catalogv1.Volume{
		Meta: &argonv1.Meta{Id: "v", Name: "data"}, Epoch: 4, Clean: true,
		Replicas: []*argonv1.Replica{
			{Id: 1, ServerId: "b", State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC},
			{Id: 2, ServerId: "a", State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC},
		},
	}
	st.Volumes.Put("v", v)
	return st, v
}

func withDisk(m *catalogv1.Machine) *catalogv1.Machine {
	m.Spec.VolumeIds = []string{"v"}
	return m
}

func TestNextForVolume(t *testing.T) {
	forM := demand{use: forMachine, machineID: "m"}
	attachedElsewhere := func(server, machine string) func(*catalog.State, *catalogv1.Volume) {
		return func(st *catalog.State, v *catalogv1.Volume) {
			st.Machines.Put("m", withDisk(placed(wantRunning)))
			v.Attachment, v.Clean = &argonv1.Attachment{ServerId: server, MachineId: machine, Connected: machine == ""}, false
		}
	}
	tests := []struct {
		name   string
		change func(*catalog.State, *catalogv1.Volume)
		seen   volumeSeen
		guests map[string]bool
		barred bool
		want   demand
		step   volumeStep
		why    string
	}{
		{name: "unused", change: func(*catalog.State, *catalogv1.Volume) {}},
		{
			name: "machine assigned here", want: forM, step: attach,
			change: func(st *catalog.State, _ *catalogv1.Volume) { st.Machines.Put("m", withDisk(placed(wantRunning))) },
		},
		{
			name: "no lease", want: forM, barred: true, why: "waiting for its lease",
			change: func(st *catalog.State, _ *catalogv1.Volume) { st.Machines.Put("m", withDisk(placed(wantRunning))) },
		},
		{
			name:   "machine stopped",
			change: func(st *catalog.State, _ *catalogv1.Volume) { st.Machines.Put("m", withDisk(placed(wantStopped))) },
		},
		{
			name: "release requested, but the attachment exists only in the record",
			change: func(_ *catalog.State, v *catalogv1.Volume) {
				v.Attachment, v.Clean = &argonv1.Attachment{ServerId: "a", RequestedBy: "b"}, false
			},
			want: demand{use: forMaintenance}, step: attach,
		},
		{
			name: "being removed, attached by a previous daemon",
			change: func(_ *catalog.State, v *catalogv1.Volume) {
				v.Removing, v.Attachment = true, &argonv1.Attachment{ServerId: "a"}
			},
			step: stepClearAttachment,
		},
		{
			name: "being removed, attached on another server",
			change: func(_ *catalog.State, v *catalogv1.Volume) {
				v.Removing, v.Attachment = true, &argonv1.Attachment{ServerId: "b"}
			},
		},
		{
			name: "machine stopping", want: demand{use: forMachine, machineID: "m", guestRuns: true}, step: attach,
			change: func(st *catalog.State, _ *catalogv1.Volume) { st.Machines.Put("m", withDisk(placed(wantStopped))) },
			guests: map[string]bool{"m": true},
		},
		{
			name:   "guest is being killed",
			change: func(st *catalog.State, _ *catalogv1.Volume) { st.Machines.Put("m", withDisk(placed(wantRunning))) },
			guests: map[string]bool{"m": false},
		},
		{
			name: "stays attached until the guest is gone", want: forM,
			change: func(*catalog.State, *catalogv1.Volume) {},
			seen:   volumeSeen{attached: forM}, guests: map[string]bool{"m": false},
		},
		{
			name: "stays attached without a lease", want: forM, barred: true,
			change: func(st *catalog.State, _ *catalogv1.Volume) { st.Machines.Put("m", withDisk(placed(wantRunning))) },
			seen:   volumeSeen{attached: forM}, guests: map[string]bool{"m": true},
		},
		{
			name: "guest gone and machine stopped", step: detach,
			change: func(st *catalog.State, v *catalogv1.Volume) {
				st.Machines.Put("m", withDisk(placed(wantStopped)))
				v.Attachment = &argonv1.Attachment{ServerId: "a", MachineId: "m"}
			},
			seen: volumeSeen{attached: forM},
		},
		{
			name: "attachment ended, guest must exit first", want: forM,
			change: func(st *catalog.State, _ *catalogv1.Volume) { st.Machines.Put("m", withDisk(placed(wantRunning))) },
			seen:   volumeSeen{attached: forM, ended: true}, guests: map[string]bool{"m": true},
		},
		{
			name: "over", want: forM, step: drop,
			change: func(st *catalog.State, _ *catalogv1.Volume) { st.Machines.Put("m", withDisk(placed(wantRunning))) },
			seen:   volumeSeen{attached: forM, ended: true},
		},
		{name: "take over from a crashed daemon", want: forM, step: attach, change: attachedElsewhere("a", "m")},
		{name: "take over from a lost server", want: forM, step: attach, change: attachedElsewhere("c", "")},
		{name: "take over from the machine's previous server", want: forM, step: attach, change: attachedElsewhere("b", "m")},
		{name: "blocked by a remote connection", want: forM, change: attachedElsewhere("b", ""), why: "volume data is attached on server b"},
		{name: "blocked by another machine", want: forM, change: attachedElsewhere("b", "x"), why: "volume data is attached on server b"},
		{
			name: "no in-sync replica", want: forM, why: "no in-sync replica",
			change: func(st *catalog.State, v *catalogv1.Volume) {
				st.Machines.Put("m", withDisk(placed(wantRunning)))
				for _, r := range v.Replicas {
					r.State = argonv1.ReplicaState_REPLICA_STATE_CREATING
				}
			},
		},
		{
			name: "being removed", want: forM, why: "is being removed",
			change: func(st *catalog.State, v *catalogv1.Volume) {
				st.Machines.Put("m", withDisk(placed(wantRunning)))
				v.Removing = true
			},
		},
		{
			name: "connected", want: demand{use: forConnection}, step: attach,
			change: func(*catalog.State, *catalogv1.Volume) {}, seen: volumeSeen{connections: 1},
		},
		{
			name: "connected elsewhere", want: demand{use: forConnection}, why: "attached on server b",
			change: withVolumeChange(func(v *catalogv1.Volume) { v.Attachment = &argonv1.Attachment{ServerId: "b", Connected: true} }),
			seen:   volumeSeen{connections: 1},
		},
		{
			name: "request release from remote maintenance", want: demand{use: forConnection}, step: stepRequestRelease,
			change: withVolumeChange(func(v *catalogv1.Volume) { v.Attachment = &argonv1.Attachment{ServerId: "b"} }),
			seen:   volumeSeen{connections: 1},
		},
		{
			name: "maintenance yields to another server", step: detach,
			change: withVolumeChange(func(v *catalogv1.Volume) {
				v.Attachment, v.Clean = &argonv1.Attachment{ServerId: "a", RequestedBy: "b"}, false
				v.Scrub = &argonv1.Scrub{Requested: 1}
			}),
			seen: volumeSeen{attached: demand{use: forMaintenance}, ready: true},
		},
		{
			name: "last user disconnected", step: detach,
			change: withVolumeChange(func(v *catalogv1.Volume) { v.Attachment = &argonv1.Attachment{ServerId: "a"} }),
			seen:   volumeSeen{attached: demand{use: forConnection}},
		},
		{
			name: "user connects during maintenance", want: demand{use: forConnection},
			change: withVolumeChange(func(v *catalogv1.Volume) { v.Attachment = &argonv1.Attachment{ServerId: "a"} }),
			seen:   volumeSeen{attached: demand{use: forMaintenance}, connections: 1},
		},
		{
			name: "machine assigned here during maintenance", want: forM, step: detach,
			change: func(st *catalog.State, v *catalogv1.Volume) {
				st.Machines.Put("m", withDisk(placed(wantRunning)))
				v.Attachment = &argonv1.Attachment{ServerId: "a"}
			},
			seen: volumeSeen{attached: demand{use: forMaintenance}},
		},
		{
			name: "machine assigned elsewhere during maintenance", step: detach,
			change: func(st *catalog.State, v *catalogv1.Volume) {
				m := withDisk(placed(wantRunning))
				m.Assignment.ServerId = "b"
				st.Machines.Put("m", m)
				v.Attachment = &argonv1.Attachment{ServerId: "a"}
				v.Replicas[0].State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
			},
			seen: volumeSeen{attached: demand{use: forMaintenance}},
		},
		{
			name: "a migrated guest releases a disk that is still on standby", step: detach,
			change: func(st *catalog.State, _ *catalogv1.Volume) { st.Machines.Put("m", placed(wantRunning)) },
			seen:   volumeSeen{attached: demand{use: forArrival, machineID: "m"}},
			guests: map[string]bool{"m": true},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			st, v := threeServers()
			tt.change(st, v)
			st.Relink()
			want := demandFor(st, v, "a", tt.seen, tt.guests)
			if want != tt.want {
				t.Errorf("demand = %+v, want %+v", want, tt.want)
			}
			step, why := nextForVolume(st, v, "a", tt.seen, want, tt.guests, !tt.barred)
			if step != tt.step || !strings.Contains(why, tt.why) || (why == "") != (tt.why == "") {
				t.Errorf("step = %v (%q), want %v (%q)", step, why, tt.step, tt.why)
			}
		})
	}
}

func withVolumeChange(change func(*catalogv1.Volume)) func(*catalog.State, *catalogv1.Volume) {
	return func(_ *catalog.State, v *catalogv1.Volume) { change(v) }
}

func TestShouldMaintain(t *testing.T) {
	restored := func(_ *catalog.State, v *catalogv1.Volume) {
		v.Clean, v.Recovery = false, &catalogv1.VolumeRecovery{}
	}
	behind := func(st *catalog.State, v *catalogv1.Volume) {
		st.Leases.Put("c", &argonv1.Lease{})
		v.Replicas = append(v.Replicas, &argonv1.Replica{Id: 3, ServerId: "c", State: argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC})
	}
	tests := []struct {
		name   string
		change func(*catalog.State, *catalogv1.Volume)
		want   string // the server that should maintain the volume
	}{
		{"nothing to repair", func(*catalog.State, *catalogv1.Volume) {}, ""},
		{"stale replica: lowest in-sync replica's server", behind, "b"},
		{"stale replica, lowest in-sync server down", func(st *catalog.State, v *catalogv1.Volume) {
			behind(st, v)
			st.Leases.Delete("b")
		}, "a"},
		{"stale replica's server down", func(st *catalog.State, v *catalogv1.Volume) {
			behind(st, v)
			st.Leases.Delete("c")
		}, ""},
		{"left unclean", func(_ *catalog.State, v *catalogv1.Volume) { v.Clean = false }, "b"},
		{"never attached", func(_ *catalog.State, v *catalogv1.Volume) { v.Clean, v.Epoch = false, 0 }, ""},
		{"restored", restored, ""},
		{"restored, with a surplus replica", func(st *catalog.State, v *catalogv1.Volume) {
			restored(st, v)
			v.DesiredReplicas = 1
		}, ""},
		{"restored, and a server was removed", func(st *catalog.State, v *catalogv1.Volume) {
			restored(st, v)
			st.Servers.Delete("a")
		}, ""},
		{"restored long ago, left unclean", func(st *catalog.State, v *catalogv1.Volume) {
			restored(st, v)
			v.Recovery = nil
		}, "b"},
		{"primary lost", func(_ *catalog.State, v *catalogv1.Volume) {
			v.Clean, v.Attachment = false, &argonv1.Attachment{ServerId: "c"}
		}, "b"},
		{"primary alive", func(_ *catalog.State, v *catalogv1.Volume) {
			v.Clean, v.Attachment = false, &argonv1.Attachment{ServerId: "a"}
		}, "a"},
		{"used by a machine", func(st *catalog.State, v *catalogv1.Volume) {
			behind(st, v)
			st.Machines.Put("m", withDisk(placed(wantRunning)))
		}, ""},
		{"used by an unassigned machine", func(st *catalog.State, v *catalogv1.Volume) {
			behind(st, v)
			m := withDisk(placed(wantRunning))
			m.Assignment.ServerId = ""
			st.Machines.Put("m", m)
		}, "b"},
		{"snapshot requested", func(_ *catalog.State, v *catalogv1.Volume) {
			v.Snapshots = []*argonv1.Snapshot{{State: argonv1.SnapshotState_SNAPSHOT_STATE_READY}, {State: argonv1.SnapshotState_SNAPSHOT_STATE_CREATING}}
		}, "b"},
		{"all snapshots are taken", func(_ *catalog.State, v *catalogv1.Volume) {
			v.Snapshots = []*argonv1.Snapshot{{State: argonv1.SnapshotState_SNAPSHOT_STATE_READY}}
		}, ""},
		{"restore requested", func(_ *catalog.State, v *catalogv1.Volume) { v.Restore = &argonv1.VolumeRestore{} }, "b"},
		{"rollback requested", func(_ *catalog.State, v *catalogv1.Volume) { v.RollbackTo = 1 }, "b"},
		{"resize requested", func(_ *catalog.State, v *catalogv1.Volume) { v.DesiredSizeBytes = 1 }, "b"},
		{"resize done", func(_ *catalog.State, v *catalogv1.Volume) { v.DesiredSizeBytes, v.SizeBytes = 1, 1 }, ""},
		{"scrub requested", func(_ *catalog.State, v *catalogv1.Volume) { v.Scrub = &argonv1.Scrub{Requested: 2, Finished: 1} }, "b"},
		{"scrub requested, never attached", func(_ *catalog.State, v *catalogv1.Volume) {
			v.Scrub, v.Epoch, v.Clean = &argonv1.Scrub{Requested: 1}, 0, false
		}, "b"},
		{"never attached, replica still being created", func(_ *catalog.State, v *catalogv1.Volume) {
			v.Scrub, v.Epoch, v.Clean = &argonv1.Scrub{Requested: 1}, 0, false
			v.Replicas[1].State = argonv1.ReplicaState_REPLICA_STATE_CREATING
		}, ""},
		{"being removed", func(_ *catalog.State, v *catalogv1.Volume) { v.Clean, v.Removing = false, true }, ""},
		{"no in-sync replica", func(_ *catalog.State, v *catalogv1.Volume) {
			v.Clean = false
			for _, r := range v.Replicas {
				r.State = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
			}
		}, ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			st, v := threeServers()
			tt.change(st, v)
			for _, id := range []string{"a", "b", "c"} {
				if got := shouldMaintain(st, v, id, volumeSeen{}); got != (id == tt.want) {
					t.Errorf("shouldMaintain on server %s = %v, want only %q", id, got, tt.want)
				}
			}
		})
	}
}

// An attachment that exists only for background work ends once it is ready and all live replicas
// are in sync.
func TestMaintenanceEnds(t *testing.T) {
	const behind, inSync = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC, argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
	st, v := threeServers()
	v.Attachment, v.Clean = &argonv1.Attachment{ServerId: "a"}, false
	for _, tt := range []struct {
		ready bool
		state argonv1.ReplicaState
		want  bool
	}{
		{false, behind, true},
		{false, inSync, true},
		{true, behind, true},
		{true, inSync, false},
	} {
		v.Replicas[0].State = tt.state
		seen := volumeSeen{attached: demand{use: forMaintenance}, ready: tt.ready}
		if got := shouldMaintain(st, v, "a", seen); got != tt.want {
			t.Errorf("ready=%v, state=%v: shouldMaintain = %v, want %v", tt.ready, tt.state, got, tt.want)
		}
	}
}

func TestMachineTakesVolumeFromConfinedServer(t *testing.T) {
	forM := demand{use: forMachine, machineID: "m"}
	for _, tt := range []struct {
		name        string
		confined    bool
		attachment  *argonv1.Attachment
		want        demand
		first, late volumeStep
	}{
		{"maintenance", true, &argonv1.Attachment{ServerId: "b"}, forM, stepRequestRelease, attach},
		{"a claimed connection", true, &argonv1.Attachment{ServerId: "b", Connected: true}, forM, stepNone, attach},
		{"another machine", true, &argonv1.Attachment{ServerId: "b", MachineId: "other"}, forM, stepNone, stepNone},
		{"no machine waiting", true, &argonv1.Attachment{ServerId: "b"}, demand{use: forConnection}, stepRequestRelease, stepRequestRelease},
		{"a voter's maintenance", false, &argonv1.Attachment{ServerId: "b"}, forM, stepRequestRelease, stepRequestRelease},
	} {
		t.Run(tt.name, func(t *testing.T) {
			st, v := threeServers()
			record.SetRole(st.Servers.Get("b"), record.RoleVote, !tt.confined)
			v.Attachment = tt.attachment
			var local volume
			for i, want := range []volumeStep{tt.first, tt.late} {
				now := time.Unix(1, 0).Add(time.Duration(i) * releaseTimeout)
				seen := volumeSeen{overdue: local.releaseOverdue(st, v, "a", tt.want, now)}
				if step, why := nextForVolume(st, v, "a", seen, tt.want, nil, true); step != want {
					t.Errorf("pass %d: step = %v (%q), want %v", i, step, why, want)
				}
			}
		})
	}
}
