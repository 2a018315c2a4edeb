package machine

import (
	"context"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

type fakePorts struct{}

func (fakePorts) Open(_ context.Context, m *catalogv1.Machine, _ string) ([]hypervisor.Port, error) {
	var ports []hypervisor.Port
	for _, p := range m.GetSpec().GetPorts() {
		ports = append(ports, hypervisor.Port{HostAddress: "127.0.0.1", HostPort: 1, GuestPort: int(p.GetGuestPort())})
	}
	return ports, nil
}

func (fakePorts) Close(string) {}

type fakeDirs struct{}

func (fakeDirs) Make(id string) (string, error) { return "/nowhere/" + id, nil }

func (fakeDirs) Remove(string, string) {}

func (fakeDirs) Scan([]string) []string { return nil }

func (fakeDirs) Forget(string) {}

func newReconciler(env reconcile.Env, o Options) *Reconciler {
	return New(env, reconcile.NewRunner(env), o)
}
