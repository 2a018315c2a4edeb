package cephstore

import (
	"fmt"
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/cephlayout"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
)

// cluster returns a store with three replicas, and with a disk on one server in each given zone.
func cluster(zones ...string) (*catalog.State, *catalogv1.Store) {
	st, d := catalog.NewState(), &argonv1.CephDeployment{Replicas: 3}
	for i, zone := range zones {
		id := fmt.Sprint("s", i+1)
		st.Servers.Put(id, &argonv1.Server{
			Meta: &argonv1.Meta{Id: id, Name: id}, Address: fmt.Sprint("192.0.2.", i+1), Zone: zone,
			Roles: record.AllRoles(), Capabilities: []argonv1.Capability{record.CapCephServer},
		})
		st.Leases.Put(id, &argonv1.Lease{ServerId: id})
		d.Disks = append(d.Disks, &argonv1.CephDisk{Osd: uint32(i), ServerId: id, Phase: cephrecord.OSDActive})
	}
	s := &catalogv1.Store{Ceph: &argonv1.CephConnection{}, Deployment: d}
	cephlayout.AddMonitors(st, s)
	for _, m := range d.GetMonitors() {
		m.Joined = true
	}
	return st, s
}

func TestZones(t *testing.T) {
	for zones, want := range map[string]string{
		"":                "host unzoned-s1 [s1]",
		",":               "host unzoned-s1 [s1]",
		",,":              "host unzoned-s1 [s1 s2 s3]",
		"a,a,b":           "host unzoned-s1 [s1 s3 s2]",
		"a,a,b,c":         "zone zone-a [s1 s3 s4]",
		"a/1,a/2,b/1":     "zone zone-a.1 [s1 s2 s3]",
		"a/1,a/2,b/1,c/1": "zone zone-a [s1 s3 s4]",
	} {
		st, s := cluster(strings.Split(zones, ",")...)
		var monitors []string
		for _, m := range s.GetDeployment().GetMonitors() {
			monitors = append(monitors, m.GetServerId())
		}
		if got := fmt.Sprintf("%s %s %v", cephlayout.Layout(st, s).FailureDomain, cephlayout.Location(st, s, st.Servers.Get("s1")).Zone, monitors); got != want {
			t.Errorf("zones %q: got %s, want %s", zones, got, want)
		}
	}
}

func TestCheckServer(t *testing.T) {
	for want, change := range map[string]func(*argonv1.Server){
		"vote role": func(s *argonv1.Server) { s.Roles = []argonv1.Role{record.RoleStore} },
		"host name": func(s *argonv1.Server) { s.Address = "s1.example.com" },
		"ceph-osd":  func(s *argonv1.Server) { s.Capabilities = nil },
	} {
		st, _ := cluster("")
		change(st.Servers.Get("s1"))
		if err := cephlayout.CheckServer(st, st.Servers.Get("s1")); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

func TestMonitorReplacement(t *testing.T) {
	st, s := cluster("", "", "", "")
	d, inQuorum := s.GetDeployment(), map[string]bool{"m0-s1": true, "m1-s2": true, "m2-s3": false}
	check := func(when, want string) {
		t.Helper()
		if got := cephlayout.MonitorToRemove(st, d, inQuorum); got != want {
			t.Errorf("%s: removes %q, want %q", when, got, want)
		}
	}
	st.Servers.Get("s1").Drain = &argonv1.Drain{Evacuate: true}
	check("while the quorum needs the monitor", "")
	inQuorum["m2-s3"] = true
	cephlayout.AddMonitors(st, s)
	check("before the replacement has joined", "")
	d.Monitors[3].Joined, inQuorum["m3-s4"] = true, true
	check("after the replacement has joined", "m0-s1")

	d.Monitors = d.Monitors[1:]
	for name, want := range map[string]bool{"m0-s1": true, "m1-s2": false, "m4-s1": false, "0": false} {
		if got := cephlayout.Retired(d, name); got != want {
			t.Errorf("cephlayout.Retired(%s) = %t, want %t", name, got, want)
		}
	}
}

// TestDiskRemoval runs a disk's state machine until it settles.
func TestDiskRemoval(t *testing.T) {
	st, s := cluster("")
	d, osd := s.GetDeployment().GetDisks()[0], deploy.OSDState{Exists: true, Up: true, In: true}
	settle := func(safe bool, want argonv1.CephDiskPhase, wantVerb string) {
		t.Helper()
		verbs := ""
		for step := cephlayout.PlanDisk(st, d, osd); step != (cephlayout.DiskStep{}) && (safe || !step.IfSafe); step = cephlayout.PlanDisk(st, d, osd) {
			d.Phase, verbs = step.Phase, verbs+step.Verb
			osd.In = step.Verb == "in" || osd.In && step.Verb != "out"
		}
		if d.GetPhase() != want || verbs != wantVerb {
			t.Fatalf("got %v after %q, want %v after %q", d.GetPhase(), verbs, want, wantVerb)
		}
	}
	st.Servers.Get("s1").Drain = &argonv1.Drain{Evacuate: true}
	settle(true, cephrecord.OSDDrained, "out")
	st.Servers.Get("s1").Drain = nil
	settle(true, cephrecord.OSDActive, "in")
	d.Leaving = true
	settle(false, cephrecord.OSDDraining, "out")
	settle(true, cephrecord.OSDStopping, "")
	osd.Up = false
	settle(false, cephrecord.OSDStopping, "")
	settle(true, cephrecord.OSDErasing, "purge")
}

func TestEachLossIsReportedOnce(t *testing.T) {
	_, s := cluster("", "", "")
	first, second := map[string]time.Time{"s2": time.Unix(1, 0)}, map[string]time.Time{"s2": time.Unix(2, 0)}
	if got := lossCommands(s, first, first); got != nil {
		t.Errorf("reported loss: got %v, want no commands", got)
	}
	if got, want := fmt.Sprint(lossCommands(s, second, first)), "[[osd down osd.1] [mds fail m1-s2] [mgr fail m1-s2]]"; got != want {
		t.Errorf("new loss: got %s, want %s", got, want)
	}
}

func TestUnrecordedOSDKeepsItsNumber(t *testing.T) {
	st, s := cluster("")
	recordDisks(st, s.GetDeployment(), deploy.Tree{NextOSD: 4})
	if got := s.GetDeployment().GetNextOsd(); got != 4 {
		t.Errorf("next OSD number = %d, want 4", got)
	}
}
