package networks

import (
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

// A floating IP stays with a machine whose lost server may still answer for the address.
func TestCheckReleasable(t *testing.T) {
	for server, want := range map[string]connect.Code{"a": 0, "": 0, "removed": 0, "b": connect.CodeFailedPrecondition} {
		st := resourcetest.NewState("a")
		st.Machines.Put("M", &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M", Name: "web"}, Assignment: &catalogv1.Assignment{ServerId: server}})
		a := &catalogv1.FloatingIP{Meta: &argonv1.Meta{Name: "site"}, Spec: &argonv1.FloatingIPSpec{To: &argonv1.FloatingIPTarget{MachineId: "M"}}}
		resourcetest.WantError(t, checkReleasable(st, a), want, "[CONFIRM_OFF server b]")
	}
}
