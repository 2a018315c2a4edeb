package rpc

import (
	"fmt"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/network/publish"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

func TestEditorOfDefaultProjectGetsNoLoopbackPort(t *testing.T) {
	const port = `"ports": [{"clusterPort": %d, "guestPort": 80}]`
	w := newTenants(t)
	w.changeServer("B", func(s *argonv1.Server) { s.Acceleration = argonv1.Acceleration_ACCELERATION_KVM })
	editor := w.member("editor", authz.Editor, "default")
	w.root.ok("CreateMachine", newMachine, "admins", fmt.Sprintf(", "+port, 8000))
	editor.ok("CreateMachine", newMachine, "editors", fmt.Sprintf(", "+port, 8001))
	editor.ok("CreateApp", newApp, "web", fmt.Sprintf(", "+port, 8002))
	const setPort = `{"name": %q, "ports": [{"clusterPort": %d, "guestPort": 80}]}`
	editor.ok("UpdateMachine", setPort, "editors", 8003)
	editor.fails("needs port 8004 on localhost", "UpdateMachine", setPort, "admins", 8004)

	w.must(w.view.Sync(t.Context()))
	st := w.view.State().Clone()
	instance := &catalogv1.Machine{Meta: st.NewMeta("web-1"), InstanceOf: &argonv1.InstanceOf{Number: 1}}
	w.must(appplan.ApplySpec(st, catalog.Named(&st.Apps, "web"), instance))
	st.Machines.Put(instance.GetMeta().GetId(), instance)
	got := map[string]bool{}
	for _, p := range publish.Publications(st) {
		got[p.Machine] = p.Loopback
	}
	if want := "map[admins:true editors:false web-1:false]"; fmt.Sprint(got) != want {
		t.Errorf("opened on loopback: %v, want %s", got, want)
	}
}
