package rpc

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
)

func overlay(subnets ...string) *argonv1.NetworkSpec {
	return &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: subnets}}}
}

// machineInNetworks returns a request for a machine with one NIC per network, each given as
// "NETWORK" or "NETWORK=ADDRESS".
func machineInNetworks(name string, networks ...string) *argonv1.Machine {
	req := &argonv1.Machine{Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.MachineSpec{Image: "debian", Stopped: true}}
	for _, n := range networks {
		i := &argonv1.NetworkInterface{}
		var a string
		if i.NetworkId, a, _ = strings.Cut(n, "="); a != "" {
			i.Addresses = []string{a}
		}
		req.Spec.Networks = append(req.Spec.Networks, i)
	}
	return req
}

func TestNetworks(t *testing.T) {
	w := newFixture(t)
	_, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: "debian"}, disk(2*resource.MiB))
	w.must(err)
	create := func(name string, spec *argonv1.NetworkSpec) (*argonv1.Network, error) {
		return createResource[*argonv1.Network](w, name, spec)
	}
	setNetworkSupport := func(is bool) {
		_, err := w.store.Servers.Update(t.Context(), "B", func(s *argonv1.Server) error {
			record.SetCapability(s, record.CapNetworks, is)
			return nil
		})
		w.must(err)
	}
	setNetworkSupport(false)
	if _, err := create("early", nil); reasonOf(err) != resource.ReasonUnsuitable || !strings.Contains(err.Error(), "server b ") {
		t.Errorf("create a network while a server lacks network support: %v", err)
	}
	setNetworkSupport(true)
	free, err := create("free", nil)
	w.must(err)
	small, err := create("small", overlay("192.168.7.0/29"))
	w.must(err)
	if p := record.Subnets(&catalogv1.Network{Spec: free.GetSpec()}); len(p) != 2 || p[0].Bits() != networks.PoolBits || !networks.Pool.Contains(p[0].Addr()) || p[1].Bits() != 64 || !p[1].Addr().IsPrivate() || free.GetStatus().GetVni() == small.GetStatus().GetVni() {
		t.Errorf("network with default subnets: %v; next network: %v", free, small)
	}
	_, err = create("both", overlay("fd12:3456::/64", "192.168.8.0/24"))
	w.must(err)
	_, err = create("later", overlay("fd12:3457::/64"))
	w.must(err)
	for text, want := range map[string]argonv1.ErrorReason{
		"192.168.0.0/16": resource.ReasonInUse, "127.0.0.0/8": resource.ReasonInvalid, "shop": resource.ReasonInvalid, "192.168.7.1/29": resource.ReasonInvalid,
		"fd12::/16": resource.ReasonInvalid, "fd12:3456::/48": resource.ReasonInUse, "fe80::/64": resource.ReasonInvalid, "fd13::/64,fd14::/64": resource.ReasonInvalid, "10.3.0.0/24,10.4.0.0/24": resource.ReasonInvalid,
	} {
		if _, err := create("other", overlay(strings.Split(text, ",")...)); reasonOf(err) != want {
			t.Errorf("a network with subnet %s: %v, want %v", text, err, want)
		}
	}
	if _, err := create("small", nil); reasonOf(err) != resource.ReasonExists {
		t.Errorf("duplicate name: %v", err)
	}

	first, err := w.create(machineInNetworks("first", "small=192.168.7.4", "free", ""))
	w.must(err)
	has := first.GetResource().GetMachine().GetSpec().GetNetworks()
	if has[0].GetNetworkId() != small.GetMeta().GetName() || has[0].GetAddresses()[0] != "192.168.7.4" || !record.Subnets(&catalogv1.Network{Spec: free.GetSpec()})[0].Contains(netip.MustParseAddr(has[1].GetAddresses()[0])) || has[2].GetNetworkId() != "" {
		t.Errorf("NICs = %v", has)
	}
	second, err := w.create(machineInNetworks("dual", "both=fd12:3456::7", "later"))
	w.must(err)
	has = second.GetResource().GetMachine().GetSpec().GetNetworks()
	if a := has[0].GetAddresses(); len(a) != 2 || a[1] != "fd12:3456::7" || !strings.HasPrefix(a[0], "192.168.8.") || len(has[1].GetAddresses()) != 1 {
		t.Errorf("NICs = %v", has)
	}
	for what, tc := range map[string]struct {
		req  *argonv1.Machine
		want argonv1.ErrorReason
	}{
		"duplicate address":            {machineInNetworks("bad", "small=192.168.7.4"), resource.ReasonInUse},
		"address outside the subnet":   {machineInNetworks("bad", "small=192.168.8.4"), resource.ReasonInvalid},
		"gateway address":              {machineInNetworks("bad", "small=192.168.7.1"), resource.ReasonInvalid},
		"invalid address":              {machineInNetworks("bad", "small=me"), resource.ReasonInvalid},
		"an address without a network": {machineInNetworks("bad", "=192.168.7.4"), resource.ReasonInvalid},
		"duplicate network":            {machineInNetworks("bad", "free", "free"), resource.ReasonInvalid},
		"unknown network":              {machineInNetworks("bad", "none"), resource.ReasonNotFound},
	} {
		if _, err := w.create(tc.req); reasonOf(err) != tc.want {
			t.Errorf("%s: %v, want %v", what, err, tc.want)
		}
	}
	w.checkNetworkChanges(w.stored(first.GetResource().GetMachine()), free.GetMeta().GetId())

	// Allocate the remaining addresses of a small network concurrently. Each must be assigned only
	// once.
	var all sync.WaitGroup
	errs := make([]error, 5)
	for i := range errs {
		all.Go(func() { _, errs[i] = w.create(machineInNetworks(fmt.Sprint("m", i), "small")) })
	}
	all.Wait()
	none := 0
	for _, err := range errs {
		if reasonOf(err) == resource.ReasonTooMany {
			none++
		} else if err != nil {
			t.Errorf("concurrent CreateMachine: %v", err)
		}
	}
	shown, err := client.Get[*argonv1.Network](w.t.Context(), w.client, "small")
	w.must(err)
	var list []string
	for _, m := range shown.GetStatus().GetMembers() {
		list = append(list, m.GetAddresses()...)
	}
	if none != 1 || fmt.Sprint(list) != "[192.168.7.2 192.168.7.3 192.168.7.4 192.168.7.5 192.168.7.6]" || shown.GetStatus().GetInterfaces() != 5 {
		t.Errorf("%d machines got no address, want 1; assigned addresses: %v", none, list)
	}

	err = client.Delete[*argonv1.Network](w.t.Context(), w.client, "free")
	if reasonOf(err) != resource.ReasonInUse || !strings.Contains(err.Error(), "is used by machine first") {
		t.Errorf("remove a network in use: %v", err)
	}
	_, err = create("empty", overlay("172.16.0.0/16"))
	w.must(err)
	err = client.Delete[*argonv1.Network](w.t.Context(), w.client, "empty")
	w.must(err)
	names, err := client.List[*argonv1.Network](w.t.Context(), w.client, "s", nil)
	if w.must(err); len(names) != 1 {
		t.Errorf("listed: %v", names)
	}
}

// reasonOf returns the reason code in an error's details.
func reasonOf(err error) argonv1.ErrorReason {
	var coded *connect.Error
	if !errors.As(err, &coded) {
		return argonv1.ErrorReason_ERROR_REASON_UNSPECIFIED
	}
	for _, d := range coded.Details() {
		if v, err := d.Value(); err == nil {
			return v.(*argonv1.ErrorDetail).GetReason()
		}
	}
	return argonv1.ErrorReason_ERROR_REASON_UNSPECIFIED
}

// checkNetworkChanges makes a stopped machine leave all its networks and rejoin them. It checks
// that leaving a network releases the machine's address in that network. It also checks that a
// change to the machine's network list preserves its addresses in any network that stays on the list.
func (w *fixture) checkNetworkChanges(was *catalogv1.Machine, stays string) {
	w.t.Helper()
	set := func(networks ...string) (*catalogv1.Machine, error) {
		res, err := client.Set[*argonv1.Machine](w.t.Context(), w.client, &client.Change{Name: "first", Spec: machineInNetworks("first", networks...).GetSpec()})
		return w.stored(res.GetResource().GetMachine()), err
	}
	left, err := set("free")
	w.must(err)
	has, had := left.GetSpec().GetNetworks(), was.GetSpec().GetNetworks()
	if len(has) != 1 || has[0].GetNetworkId() != stays || has[0].GetAddresses()[0] != had[1].GetAddresses()[0] || has[0].GetMac() != had[1].GetMac() {
		w.t.Errorf("NICs after leaving all but one network = %v, were %v", has, had)
	}
	_, err = w.create(machineInNetworks("second", "small=192.168.7.4"))
	w.must(err) // the address was released
	if _, err := set("small=192.168.7.4", "free"); reasonOf(err) != resource.ReasonInUse {
		w.t.Errorf("request an address that another machine now has: %v", err)
	}
	_, err = client.Set[*argonv1.Machine](w.t.Context(), w.client, &client.Change{Name: "second", Spec: machineInNetworks("second", "").GetSpec()})
	w.must(err) // release the address again
	_, err = set("")
	w.must(err)
	_, err = set("small=192.168.7.4", "free", "")
	w.must(err)
}
