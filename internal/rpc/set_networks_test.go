package rpc

import (
	"slices"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
)

// A running machine gets a new NIC for each network that it joins and for each changed address.
// Unchanged interfaces keep their NIC, and the first interface cannot be changed.
func TestSetNetworksOfRunningMachine(t *testing.T) {
	w := newFixture(t)
	w.agents()
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
	w.must(err)
	for name, subnet := range map[string]string{"shop": "10.1.0.0/24", "lab": "10.2.0.0/24", "far": "10.3.0.0/24"} {
		_, err := createResource[*argonv1.Network](w, name, overlay(subnet))
		w.must(err)
	}
	res, err := w.create(machineInNetworks("web", "shop=10.1.0.7", "lab=10.2.0.7", "user"))
	w.must(err)
	was := res.GetResource().GetMachine()
	_, err = w.store.Machines.Update(t.Context(), was.GetMeta().GetId(), func(m *catalogv1.Machine) error {
		m.Run.Desired, m.Assignment.ServerId, m.Assignment.Epoch = argonv1.DesiredState_DESIRED_STATE_RUNNING, "A", 1
		return nil
	})
	w.must(err)
	macs := func(m *catalogv1.Machine) (list []string) {
		for _, n := range m.GetSpec().GetNetworks() {
			list = append(list, n.GetMac())
		}
		return list
	}
	had := macs(w.stored(was))
	set := func(joins []string, leaves ...string) ([]string, []string, error) {
		req := &client.Change{Name: "web", Devices: &client.Devices{Leave: leaves}}
		for _, n := range joins {
			name, rest, _ := strings.Cut(n, "=")
			i := &argonv1.NetworkInterface{NetworkId: name}
			if address, mac, _ := strings.Cut(rest, "="); address != "" {
				i.Addresses, i.Mac = []string{address}, mac
			}
			req.Devices.Join = append(req.Devices.Join, i)
		}
		res, err := client.Set[*argonv1.Machine](t.Context(), w.client, req)
		return macs(w.stored(res.GetResource().GetMachine())), res.GetResource().GetMachine().GetStatus().GetPendingHotplug(), err
	}

	now, changing, err := set([]string{"far", "lab=10.2.0.8"}, "lab")
	w.must(err)
	if len(now) != 4 || now[0] != had[0] || now[1] == had[1] || now[2] != had[2] || len(changing) != 3 {
		t.Errorf("MACs before %v, after %v; pending hotplug %q", had, now, changing)
	}
	again, _, err := set([]string{"lab=10.2.0.8"}, "lab")
	if w.must(err); !slices.Equal(again, now) {
		t.Errorf("no-op change altered the MACs from %v to %v", now, again)
	}
	left, _, err := set(nil, "user")
	if w.must(err); !slices.Equal(left, slices.Delete(slices.Clone(now), 2, 3)) {
		t.Errorf("MACs after leaving the user network = %v, before = %v", left, now)
	}
	for what, tc := range map[string]struct {
		joins  []string
		leaves []string
		want   argonv1.ErrorReason
	}{
		"remove the first interface":         {nil, []string{"shop"}, resource.ReasonRunning},
		"change the first address":           {[]string{"shop=10.1.0.99"}, []string{"shop"}, resource.ReasonRunning},
		"leave a network that is not joined": {nil, []string{"user"}, resource.ReasonUnsuitable},
		"join an unknown network":            {[]string{"none"}, nil, resource.ReasonNotFound},
		"join a network twice":               {[]string{"far"}, nil, resource.ReasonExists},
		"reuse a MAC that is still attached": {[]string{"far=10.3.0.9=" + had[2]}, []string{"far"}, resource.ReasonRunning},
	} {
		if _, _, err := set(tc.joins, tc.leaves...); reasonOf(err) != tc.want {
			t.Errorf("%s: %v, want %v", what, err, tc.want)
		}
	}
}
