package driver

import (
	"fmt"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
)

func TestParseMonitors(t *testing.T) {
	for monHost, want := range map[string]string{
		"192.0.2.1, 192.0.2.2:6789;192.0.2.3:4000":                   "[192.0.2.1:3300 192.0.2.2:3300 192.0.2.3:4000]",
		"[v2:192.0.2.1:3300/0,v1:192.0.2.1:6789/0] [192.0.2.2:3300]": "[192.0.2.1:3300 192.0.2.2:3300]",
		"[v2:[fd00::1]:4000,v1:[fd00::1]:4001],fd00::2 [fd00::3]":    "[[fd00::1]:4000 [fd00::2]:3300 [fd00::3]:3300]",
		"v1:192.0.2.1:4001":   "[]",
		"192.0.2.1,localhost": "[]",
	} {
		if got, err := cephrecord.ParseMonitors(monHost); fmt.Sprint(got) != want || (err == nil) != (len(got) > 0) {
			t.Errorf("ParseMonitors(%q) = %v, %v, want %s", monHost, got, err, want)
		}
	}
}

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
