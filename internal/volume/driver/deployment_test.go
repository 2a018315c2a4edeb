package driver

import (
	"fmt"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Clients try every configured monitor, even if it has left Ceph's map or the cluster.
func TestDaemonAddresses(t *testing.T) {
	st := catalog.NewState()
	st.Stores.Put("external", &catalogv1.Store{
		Ceph:   &argonv1.CephConnection{Monitors: "192.0.2.1,192.0.2.3"},
		Status: &catalogv1.StoreStatus{DaemonAddresses: []string{"192.0.2.1", "192.0.2.2"}},
	})
	st.Stores.Put("deployed", &catalogv1.Store{Ceph: &argonv1.CephConnection{Monitors: "192.0.2.9"}, Deployment: &argonv1.CephDeployment{}})
	if got, want := fmt.Sprint(DaemonAddresses(st)), "[192.0.2.1 192.0.2.2 192.0.2.3 192.0.2.9]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
