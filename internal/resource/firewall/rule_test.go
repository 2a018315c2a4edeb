package firewall

import (
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

func TestErrorNamesApp(t *testing.T) {
	st := resourcetest.NewState("a")
	st.Apps.Put("G", &catalogv1.App{Meta: &argonv1.Meta{Id: "G", Name: "api"}})
	r := &catalogv1.FirewallRule{Spec: &argonv1.FirewallRuleSpec{To: []*argonv1.FirewallPeer{record.MachinePeer("api")}}}
	err := checkNamesNoApp(t.Context(), standard.Write{State: st.Relink()}, nil, r)
	resourcetest.WantError(t, err, connect.CodeInvalidArgument, "write label:app=api")
}
