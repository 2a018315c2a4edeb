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

// A server's record is written when it is wrong, and not for a little memory more or
// less.
func TestReportDiffers(t *testing.T) {
	has := func(used uint64, change func(*argonv1.Server)) *argonv1.Server {
		s := &argonv1.Server{
			Version: "1", Containment: "control groups",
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
		"the same":               {has(500, func(*argonv1.Server) {}), false},
		"a little more is used":  {has(600, func(*argonv1.Server) {}), false},
		"more is used":           {has(601, func(*argonv1.Server) {}), true},
		"another version":        {has(500, func(s *argonv1.Server) { s.Version = "2" }), true},
		"its directory is full":  {has(500, func(s *argonv1.Server) { s.DirectoryProblem = "full" }), true},
		"a port can't be opened": {has(500, func(s *argonv1.Server) { s.ClosedPorts = []*argonv1.ClosedPort{{Port: 80}} }), true},
		"contained another way":  {has(500, func(s *argonv1.Server) { s.Containment = "" }), true},
		"guests run as root":     {has(500, func(s *argonv1.Server) { s.Confinement = "root" }), true},
		"guests have no network": {has(500, func(s *argonv1.Server) { s.NoOutboundReason = "closed" }), true},
		"it can have networks":   {has(500, func(s *argonv1.Server) { record.SetCapability(s, record.CapNetworks, true) }), true},
		"it can have VLANs":      {has(500, func(s *argonv1.Server) { record.SetCapability(s, record.CapVLANs, true) }), true},
		"another processor":      {has(500, func(s *argonv1.Server) { s.Capacity.Cpus = 2 }), true},
	} {
		if got := reportDiffers(known, tt.now); got != tt.want {
			t.Errorf("%s: %v", name, got)
		}
	}
	if !reportDiffers(&argonv1.Server{Roles: record.AllRoles()}, known) {
		t.Error("a new record has nothing to be told")
	}
}
