package serverstatus

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestResourcesDiffer(t *testing.T) {
	capacity := &argonv1.Resources{MemoryBytes: 1000, DiskBytes: 1000}
	a := &argonv1.Resources{MemoryBytes: 500, DiskBytes: 500}
	for want, b := range map[bool]*argonv1.Resources{
		false: {MemoryBytes: 600, DiskBytes: 490},
		true:  {MemoryBytes: 500, DiskBytes: 489},
	} {
		if resourcesDiffer(capacity, a, b) != want || resourcesDiffer(capacity, b, a) != want {
			t.Errorf("%v and %v: want %v", a, b, want)
		}
	}
}

// A server's record is rewritten when it is out of date, but not for a small change in memory
// usage.
func TestReportDiffers(t *testing.T) {
	has := func(used uint64, change func(*argonv1.Server)) *argonv1.Server {
		s := &argonv1.Server{
			Version: "1", Containment: "cgroup v2",
			Capacity: &argonv1.Resources{MemoryBytes: 1000}, Used: &argonv1.Resources{MemoryBytes: used}, Roles: record.AllRoles(),
		}
		change(s)
		return s
	}
	known := has(500, func(s *argonv1.Server) { s.Meta = &argonv1.Meta{Id: "a"}; s.CertificateSerial = "7" })
	for name, tt := range map[string]struct {
		now  *argonv1.Server
		want bool
	}{
		"unchanged":           {has(500, func(*argonv1.Server) {}), false},
		"small usage change":  {has(600, func(*argonv1.Server) {}), false},
		"large usage change":  {has(601, func(*argonv1.Server) {}), true},
		"version":             {has(500, func(s *argonv1.Server) { s.Version = "2" }), true},
		"directory full":      {has(500, func(s *argonv1.Server) { s.DirectoryProblem = "full" }), true},
		"closed port":         {has(500, func(s *argonv1.Server) { s.ClosedPorts = []*argonv1.ClosedPort{{Port: 80}} }), true},
		"containment":         {has(500, func(s *argonv1.Server) { s.Containment = "" }), true},
		"guests run as root":  {has(500, func(s *argonv1.Server) { s.Confinement = "root" }), true},
		"no outbound network": {has(500, func(s *argonv1.Server) { s.NoOutboundReason = "closed" }), true},
		"networks capability": {has(500, func(s *argonv1.Server) { record.SetCapability(s, record.CapNetworks, true) }), true},
		"VLANs capability":    {has(500, func(s *argonv1.Server) { record.SetCapability(s, record.CapVLANs, true) }), true},
		"CPU count":           {has(500, func(s *argonv1.Server) { s.Capacity.Cpus = 2 }), true},
	} {
		if got := reportDiffers(known, tt.now); got != tt.want {
			t.Errorf("%s: %v", name, got)
		}
	}
	if !reportDiffers(&argonv1.Server{Roles: record.AllRoles()}, known) {
		t.Error("an empty record did not trigger a report")
	}
}
