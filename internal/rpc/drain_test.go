package rpc

import (
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestDrainOfTheOnlyReplicaNeedsConsent(t *testing.T) {
	w := withVolume(t, "db")
	w.updateVolume("db", func(v *catalogv1.Volume) { v.DesiredReplicas, v.Replicas = 1, v.GetReplicas()[:1] })
	_, err := call(t, w.servers.DrainServer, &argonv1.DrainServerRequest{Name: "a"})
	wantError(t, err, connect.CodeFailedPrecondition, "--allow-downtime")
	res, err := call(t, w.servers.DrainServer, &argonv1.DrainServerRequest{Name: "a", AllowDowntime: true})
	w.must(err)
	if s := res.GetServer(); len(s.GetDraining()) != 0 || len(s.GetShutdownRisks()) != 1 {
		t.Errorf("waits for %q with risks %q, want no wait and one risk", s.GetDraining(), s.GetShutdownRisks())
	}
}
