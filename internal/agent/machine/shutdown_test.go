package machine

import (
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestFileServerStopsAfterItsClients(t *testing.T) {
	for _, tt := range []struct {
		name string
		// clientOn is the client's server, and guests lists the guests on the server "here".
		clientOn, guests string
		leaving, stops   bool
	}{
		{name: "server stop with a local client", clientOn: "here", guests: "home client", leaving: true},
		{name: "server stop after the client has exited", clientOn: "here", guests: "home", leaving: true, stops: true},
		{name: "server stop with a remote client", clientOn: "other", guests: "home", leaving: true, stops: true},
		{name: "cluster shutdown with a remote client", clientOn: "other", guests: "home"},
		{name: "cluster shutdown with a lost client", clientOn: "lost", guests: "home", stops: true},
		{name: "cluster shutdown with a stopped client", guests: "home", stops: true},
		{name: "a stopped file server is not started", clientOn: "other", stops: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			st := catalog.NewState()
			if !tt.leaving {
				st.Cluster = &argonv1.Cluster{Shutdown: &argonv1.ClusterShutdown{Phase: record.ShutdownStopping, Priority: argonv1.Priority_PRIORITY_HIGHEST}}
			}
			st.Leases.Put("other", &argonv1.Lease{ServerId: "other"})
			put := func(name, server string, spec *argonv1.MachineSpec) {
				st.Machines.Put(name, &catalogv1.Machine{Meta: &argonv1.Meta{Id: name, Name: name}, Spec: spec, Assignment: &catalogv1.Assignment{ServerId: server}})
			}
			put("home", "here", &argonv1.MachineSpec{Container: &argonv1.Container{Export: &argonv1.ShareExport{}}})
			put("client", tt.clientOn, &argonv1.MachineSpec{Shares: []*argonv1.ShareMount{{Name: "home"}}})
			next := withMachinesOrderedOff(st.Relink(), "here", tt.leaving, func(id string) bool { return strings.Contains(tt.guests, id) })
			if got := next.Machines.Get("home").GetAssignment().GetMove() != nil; got != tt.stops {
				t.Errorf("the file server is ordered off: got %t, want %t", got, tt.stops)
			}
		})
	}
}
