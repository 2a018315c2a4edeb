package cephnode

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestGuardPorts(t *testing.T) {
	external := func(addresses ...string) *catalogv1.Store {
		return &catalogv1.Store{Status: &catalogv1.StoreStatus{DaemonAddresses: addresses}}
	}
	deployed := &catalogv1.Store{Deployment: &argonv1.CephDeployment{}}
	var call string
	r := &Reconciler{RunDir: filepath.Join(t.TempDir(), "run"), BlockPorts: func(block bool, hosts []netip.Addr) error {
		call = fmt.Sprint(block, hosts)
		return nil
	}}
	for i, step := range []struct {
		stores []*catalogv1.Store
		want   string
	}{
		{nil, ""},
		{[]*catalogv1.Store{external("192.0.2.1")}, "true [192.0.2.1]"},
		{[]*catalogv1.Store{external("192.0.2.1")}, ""},
		{[]*catalogv1.Store{external("192.0.2.2"), external("192.0.2.1")}, "true [192.0.2.1 192.0.2.2]"},
		{[]*catalogv1.Store{external("192.0.2.1"), deployed}, "true []"},
		{nil, "false []"},
	} {
		st := catalog.NewState()
		for n, s := range step.stores {
			st.Stores.Put(fmt.Sprint(n), s)
		}
		call = ""
		if err := r.guardPorts(st); err != nil || call != step.want {
			t.Errorf("step %d: got the call %q and the error %v, want %q", i, call, err, step.want)
		}
	}
}
