package invariant

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
)

// consistent returns a cluster without findings. Its machine M runs on server S, with volume V and an
// address in network N.
func consistent() Snapshot {
	st := catalog.NewState()
	meta := func(id string) *argonv1.Meta { return &argonv1.Meta{Id: id, Name: strings.ToLower(id), Project: "p"} }
	st.Servers.Put("S", &argonv1.Server{
		Meta: &argonv1.Meta{Id: "S", Name: "s"}, Acceleration: argonv1.Acceleration_ACCELERATION_KVM,
	})
	st.Projects.Put("P", &catalogv1.Project{Meta: &argonv1.Meta{Id: "P", Name: "p"}})
	st.Networks.Put("N", &catalogv1.Network{Meta: meta("N")})
	replicas := []*argonv1.Replica{{ServerId: "S"}}
	st.Volumes.Put("V", &catalogv1.Volume{Meta: meta("V"), SizeBytes: resource.MiB, Replicas: replicas})
	nic := &argonv1.NetworkInterface{NetworkId: "N", Mac: "02:00:00:00:00:01", Addresses: []string{"10.0.0.2"}}
	spec := &argonv1.MachineSpec{VolumeIds: []string{"V"}, Networks: []*argonv1.NetworkInterface{nic}}
	machines.CompleteSpec(spec)
	st.Machines.Put("M", &catalogv1.Machine{Meta: meta("M"), Spec: spec, Assignment: &catalogv1.Assignment{ServerId: "S"}})
	s := Snapshot{State: st, Reservations: map[string]string{}, Hosts: map[string][]*peerv1.HostResource{"S": {
		{Type: peerv1.HostResourceType_HOST_RESOURCE_TYPE_REPLICA, OwnerId: "V"},
		{Type: peerv1.HostResourceType_HOST_RESOURCE_TYPE_SOCKET, OwnerId: "V"},
		{Type: peerv1.HostResourceType_HOST_RESOURCE_TYPE_PROCESS, OwnerId: "M"},
	}}}
	for key, ids := range st.Claims() {
		s.Reservations[key] = ids[0]
	}
	return s
}

func TestCheck(t *testing.T) {
	if got := Check(consistent()); len(got) > 0 {
		t.Fatalf("a consistent cluster has findings: %v", got)
	}
	duplicate := func(st *catalog.State) {
		st.Machines.Put("X", &catalogv1.Machine{Meta: &argonv1.Meta{Id: "X"}, Spec: st.Machines.Get("M").GetSpec()})
	}
	for want, damage := range map[string]func(*catalog.State){
		"violation valid: machine p/m":            func(st *catalog.State) { st.Machines.Get("M").Spec.Cpus = 0 },
		"violation valid: volume p/v":             func(st *catalog.State) { st.Volumes.Get("V").SizeBytes = 1 },
		"violation valid: app":                    func(st *catalog.State) { st.Apps.Put("A", &catalogv1.App{}) },
		"violation reference: .* network N":       func(st *catalog.State) { st.Networks.Delete("N") },
		"violation reference: .* project p":       func(st *catalog.State) { st.Projects.Delete("P") },
		"violation reference: .* volume V":        func(st *catalog.State) { st.Volumes.Get("V").Meta.Project = "" },
		"violation claim: reservation .*10.0.0.2": duplicate,
		"violation claim: volume p/v":             duplicate,
		"violation leak: reservation .*10.0.0.2":  func(st *catalog.State) { st.Machines.Delete("M") },
		"violation leak: volume p/v":              func(st *catalog.State) { st.Volumes.Get("V").CheckpointId = "C" },
		"violation leak: server s: .* process":    func(st *catalog.State) { st.Machines.Get("M").Assignment = nil },
		"violation leak: server s: .* socket":     func(st *catalog.State) { st.Volumes.Delete("V") },
		"warning leak: server s: .* replica":      func(st *catalog.State) { st.Volumes.Get("V").Replicas = nil },
		"warning leak: .* not checked":            func(st *catalog.State) { st.Servers.Put("T", &argonv1.Server{}) },
		"warning privilege: machine p/m":          func(st *catalog.State) { st.Machines.Get("M").Spec.Cpuset = "0" },
		"pending progress: volume p/v":            func(st *catalog.State) { st.Volumes.Get("V").Removing = true },
		"violation valid: .* decoded": func(st *catalog.State) {
			st.Damaged = map[catalog.Ref]struct{}{{Kind: catalog.KindApp, ID: "A"}: {}}
		},
		"violation leak: snapshot p/v/x": func(st *catalog.State) {
			st.Volumes.Get("V").Snapshots = []*argonv1.Snapshot{{Id: 1, Name: "x", BackupJobId: "J"}}
		},
		"violation valid: project p: description: too long": func(st *catalog.State) {
			st.Projects.Get("P").Spec = &argonv1.ProjectSpec{Description: strings.Repeat("x", 1<<20)}
		},
		"violation valid: network p/n: .* overlaps": func(st *catalog.State) {
			overlay := &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.0.0.0/24"}}}
			st.Networks.Get("N").Spec = &argonv1.NetworkSpec{Kind: overlay}
			st.Networks.Put("O", &catalogv1.Network{Spec: &argonv1.NetworkSpec{Kind: overlay}})
		},
		"violation reference: .* project gone": func(st *catalog.State) {
			st.BackupTargets.Put("T", &catalogv1.BackupTarget{Spec: &argonv1.BackupTargetSpec{Projects: []string{"gone"}}})
		},
		"warning quota: project p": func(st *catalog.State) {
			st.Projects.Get("P").Spec = &argonv1.ProjectSpec{Quota: &argonv1.Quota{Cpus: new(uint64)}}
		},
	} {
		s := consistent()
		damage(s.State)
		s.State.Relink()
		got := ""
		for _, f := range Check(s) {
			got += fmt.Sprintln(record.FormatEnum(f.GetLevel()), Format(f))
		}
		if !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("want %q, got:\n%s", want, got)
		}
	}
}

func TestOnlyPersistentViolationsAreReported(t *testing.T) {
	// Each string has the violations of one check, one per letter.
	for want, checks := range map[string][]string{"": {"a", "b"}, "a": {"ab", "ac", "abc"}} {
		synctest.Test(t, func(t *testing.T) {
			check := func(context.Context) (findings []*argonv1.Finding, _ error) {
				for _, name := range checks[0] {
					findings = append(findings, &argonv1.Finding{Level: Violation, Name: string(name)})
				}
				checks = checks[1:]
				return findings, nil
			}
			findings, err := persistent(t.Context(), 2*recheckInterval, check)
			got := ""
			for _, f := range findings {
				got += f.GetName()
			}
			if err != nil || got != want {
				t.Errorf("got %q, %v, want %q", got, err, want)
			}
		})
	}
}
