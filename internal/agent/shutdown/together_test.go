package shutdown

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestServersThatStopTogether(t *testing.T) {
	busy, idle := &argonv1.ServerStop{RunId: "run"}, &argonv1.ServerStop{RunId: "run", GuestsStopped: true}
	obsolete := &argonv1.ServerStop{RunId: "earlier"}
	type stops = map[string]*argonv1.ServerStop
	// Servers a, b and c vote. Server d runs a machine, whose volume has a replica on server e.
	for _, tt := range []struct {
		name     string
		stops    stops
		off      []string
		shutdown bool
		osdOn    string
		// needed lists the stopping servers that must stay up.
		needed string
		all    bool
	}{
		{name: "one server", stops: stops{"a": busy}},
		{name: "quorum remains", stops: stops{"a": idle, "d": busy}},
		{name: "quorum depends on the voters", stops: stops{"a": idle, "b": idle, "d": busy}, needed: "ab"},
		{name: "a replica is in use", stops: stops{"d": busy, "e": idle}, needed: "e"},
		{name: "an OSD may be in use", stops: stops{"a": busy, "d": idle, "e": idle}, osdOn: "e", needed: "e"},
		{name: "the guests have stopped", stops: stops{"a": idle, "b": idle, "d": idle, "e": idle}},
		{name: "the server has restarted", stops: stops{"a": idle, "b": idle, "c": idle, "d": obsolete, "e": idle}},
		{name: "all servers", stops: stops{"a": idle, "b": idle, "c": idle, "d": busy, "e": idle}, needed: "abce", all: true},
		{name: "all servers that are up", stops: stops{"a": idle, "b": idle, "c": idle, "e": idle}, off: []string{"d"}, all: true},
		{name: "the last server", stops: stops{"a": busy}, off: []string{"b", "c", "d", "e"}},
		{name: "during a cluster shutdown", stops: stops{"a": idle, "e": idle}, shutdown: true, needed: "ae"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			st, servers := catalog.NewState(), []string{"a", "b", "c", "d", "e"}
			if tt.shutdown {
				st.Cluster = &argonv1.Cluster{Shutdown: &argonv1.ClusterShutdown{Phase: record.ShutdownStopping}}
			}
			for _, id := range servers {
				s := &argonv1.Server{Meta: &argonv1.Meta{Id: id}, Stop: tt.stops[id]}
				if id <= "c" {
					s.VoterRole = argonv1.VoterRole_VOTER_ROLE_VOTER
				}
				st.Servers.Put(id, s)
				st.Leases.Put(id, &argonv1.Lease{ServerId: id, RunId: "run"})
			}
			for _, id := range tt.off {
				st.Leases.Delete(id)
			}
			st.Machines.Put("m", &catalogv1.Machine{Meta: &argonv1.Meta{Id: "m"}, Assignment: &catalogv1.Assignment{ServerId: "d"}})
			st.Volumes.Put("v", &catalogv1.Volume{
				Meta: &argonv1.Meta{Id: "v"}, Attachment: &argonv1.Attachment{ServerId: "d"}, Replicas: []*argonv1.Replica{{Id: 1, ServerId: "e"}},
			})
			st.Stores.Put("big", &catalogv1.Store{Deployment: &argonv1.CephDeployment{Disks: []*argonv1.CephDisk{{ServerId: tt.osdOn}}}})
			st = st.Relink()
			needed := ""
			for _, id := range servers {
				if stopping(st, id) && hasDependents(st, id) {
					needed += id
				}
			}
			if needed != tt.needed || allStopping(st) != tt.all {
				t.Errorf("needed servers = %q, all stopping = %v; want %q, %v", needed, allStopping(st), tt.needed, tt.all)
			}
		})
	}
}

func TestArrive(t *testing.T) {
	started := &argonv1.Server{StartId: "start", StartedDuringShutdown: "shutdown"}
	for _, tt := range []struct {
		name string
		// want is nil if the record must not be written.
		server, want *argonv1.Server
	}{
		{"only the daemon restarted", &argonv1.Server{StartId: "start"}, nil},
		{"after a power failure", &argonv1.Server{StartId: "earlier"}, started},
		{"after a graceful stop", &argonv1.Server{StartId: "earlier", Stop: &argonv1.ServerStop{RunId: "earlier"}, Drain: &argonv1.Drain{Leaving: true}}, started},
		{"already stopping", &argonv1.Server{StartId: "earlier", Stop: &argonv1.ServerStop{RunId: "run"}}, nil},
		{"drained by an operator", &argonv1.Server{Drain: &argonv1.Drain{}}, &argonv1.Server{StartId: "start", StartedDuringShutdown: "shutdown", Drain: &argonv1.Drain{}}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := tt.server
			if err := arrive(got, Run{DaemonID: "run", StartID: "start"}, "shutdown"); errors.Is(err, catalog.ErrUnchanged) {
				got = nil
			}
			if !proto.Equal(got, tt.want) {
				t.Errorf("record = %v, want %v", got, tt.want)
			}
		})
	}
}
