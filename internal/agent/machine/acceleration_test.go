package machine

import (
	"errors"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// A change of its spec can make a machine that runs in QEMU suitable for Xen.
func TestRestartOnXenNeedsTheGrantForKernels(t *testing.T) {
	w := agenttest.NewCatalog(t)
	s := &argonv1.Server{Meta: &argonv1.Meta{Id: "x", Name: "x"}}
	record.SetCapability(s, hardware.XenCapability(hardware.XenHVM), true)
	if err := errors.Join(w.Store.Servers.Create(t.Context(), s), w.View.Sync(t.Context())); err != nil {
		t.Fatal(err)
	}
	for _, restricted := range []bool{false, true} {
		got, err := newReconciler(w.Env("x"), Options{}).accelerationFor(&catalogv1.Machine{
			Meta: &argonv1.Meta{Id: "m", Project: "p"}, Kind: record.KindVM, Restricted: restricted,
			Spec: &argonv1.MachineSpec{
				Cpus: 1, DirectBoot: &argonv1.DirectBoot{Kernel: "k"}, Networks: []*argonv1.NetworkInterface{{NetworkId: "n"}},
			},
		})
		if (got == hypervisor.Xen) == restricted || (err != nil) != restricted {
			t.Errorf("restricted %v: got %q, error %v", restricted, got, err)
		}
	}
}
