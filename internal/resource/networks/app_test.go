package networks

import (
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

func TestErrorsNameApps(t *testing.T) {
	st, n := resourcetest.NewState("a"), &catalogv1.Network{Meta: &argonv1.Meta{Id: "N", Name: "shop"}}
	st.Networks.Put("N", n)
	st.Apps.Put("G", &catalogv1.App{Meta: &argonv1.Meta{Id: "G", Name: "api"}})
	st.Machines.Put("M", &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "M", Name: "api-1"}, Kind: record.KindContainer, InstanceOf: &argonv1.InstanceOf{AppId: "G", App: "api"},
		Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{NetworkId: "N"}}},
	})
	st = st.Relink()
	err := deleteNetwork(t.Context(), standard.Write{State: st, Txn: &catalog.Txn{}}, n)
	resourcetest.WantError(t, err, connect.CodeFailedPrecondition, "is used by app api,")
}
