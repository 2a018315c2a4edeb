package agent

import (
	"context"
	"errors"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// fakeNetworks implements machine.Networks for a host and reports Release calls to the transfer
// hook.
type fakeNetworks struct{ *host }

func (fakeNetworks) Plug(*catalogv1.Machine, *argonv1.NetworkInterface, hypervisor.NetworkKind) (hypervisor.Network, error) {
	return hypervisor.Network{}, errors.New("no networks in this test")
}

func (r fakeNetworks) Release(*catalogv1.Machine) error {
	return r.cluster.onTransferStep(context.Background(), "release")
}

// A migrating machine's floating IPs are released while the machine's record still assigns the
// machine to the source server. If the release fails, the machine stays on the source server.
func TestFloatingIPsReleasedBeforeHandover(t *testing.T) {
	w := newTestCluster(t, "a", "b", "c")
	w.create(2, "a", "b")
	from := w.waitRunning(0).GetAssignment().GetServerId()
	broken := errors.New("netlink request timed out")
	w.setTransfer(func(_ context.Context, at string) error {
		if at == "release" {
			return broken
		}
		return nil
	})
	if r := w.waitMigrationEnded(w.migrate("c")); r.GetFailure() != broken.Error() {
		t.Errorf("migration did not fail with the release error: %v", r)
	}
	released := ""
	w.setTransfer(func(ctx context.Context, at string) error {
		if at != "release" {
			return nil
		}
		m, err := w.store.Machines.Get(ctx, "m")
		released = m.GetAssignment().GetServerId()
		return err
	})
	if r := w.waitMigrationEnded(w.migrate("c")); r.GetFailure() != "" || released != from {
		t.Errorf("floating IPs were released while the machine was on %q, want %s: %v", released, from, r)
	}
}
