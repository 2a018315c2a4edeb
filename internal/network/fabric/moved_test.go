package fabric

import (
	"fmt"
	"maps"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/network/filter"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// largeNetworkState returns a catalog state with a single network that has the given number of
// machines, 20 per server.
func largeNetworkState(machines int) *catalog.State {
	st := catalog.NewState()
	st.Networks.Put("shop", &catalogv1.Network{Meta: &argonv1.Meta{Id: "shop", Name: "shop"}, Vni: 1, Spec: &argonv1.NetworkSpec{
		Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.0.0.0/8"}}},
	}})
	address := func(first byte, i int) string {
		return netip.AddrFrom4([4]byte{first, byte(i >> 16), byte(i >> 8), byte(i)}).String()
	}
	for i := range machines/20 + 1 {
		id := fmt.Sprint("s", i)
		st.Servers.Put(id, &argonv1.Server{Meta: &argonv1.Meta{Id: id, Name: id}, Roles: record.AllRoles(), Address: address(11, i+1)})
	}
	for i := range machines {
		id := fmt.Sprint("m", i)
		st.Machines.Put(id, &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: id, Name: id}, Assignment: &catalogv1.Assignment{ServerId: fmt.Sprint("s", i/20)},
			Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{
				NetworkId: "shop", Mac: fmt.Sprintf("52:54:00:%02x:%02x:%02x", i>>16, i>>8&0xff, i&0xff), Addresses: []string{address(10, i+2)},
			}}},
		})
	}
	return st
}

// BenchmarkMoved measures how long a server takes to update a large network after one machine
// migrates. The machine moves either between two other servers, or to and from the measured server.
func BenchmarkMoved(b *testing.B) {
	const machines = 100_000
	for where, to := range map[string]string{"elsewhere": "s2", "here": "s0"} {
		b.Run(where, func(b *testing.B) {
			st, s := largeNetworkState(machines), newServer(b, "11.0.0.1")
			s.fabric.opts.Protect = filter.Apply
			list := layout.Of(st, "s0")
			s.apply(list...)
			on := "s1"
			for b.Loop() {
				was := st.Machines.Get("m30")
				is := proto.CloneOf(was)
				on, to = to, on
				is.Assignment.ServerId = on
				st = st.Clone()
				st.Machines.Put("m30", is)
				list = layout.Update(list, st, "s0", []layout.Change{{Old: was, New: is}})
				s.apply(list...)
			}
		})
	}
}

// TestIncrementalUpdate checks that incremental updates produce the same kernel entries as a full
// sync.
func TestIncrementalUpdate(t *testing.T) {
	st, s := largeNetworkState(100), newServer(t, "11.0.0.1")
	list := layout.Of(st, "s0")
	s.apply(list...)
	now := func(id string) *catalogv1.Machine { return proto.CloneOf(st.Machines.Get(id)) }
	moved, taken, new := now("m30"), now("m40"), now("m50")
	moved.Assignment.ServerId = "s2"
	new.Spec.Networks[0].Addresses = taken.GetSpec().GetNetworks()[0].GetAddresses()
	here := now("m60")
	here.Assignment.ServerId = "s0"
	for _, step := range []struct {
		what     string
		machines map[string]*catalogv1.Machine
	}{
		{"migration between other servers", map[string]*catalogv1.Machine{"m30": moved}},
		{"address of a deleted machine is reused", map[string]*catalogv1.Machine{"m40": nil, "m50": new}},
		{"migration to this server", map[string]*catalogv1.Machine{"m60": here}},
		{"migration away and deletion", map[string]*catalogv1.Machine{"m60": now("m60"), "m30": nil}},
	} {
		st = st.Clone()
		var changes []layout.Change
		for id, m := range step.machines {
			changes = append(changes, layout.Change{Old: st.Machines.Get(id), New: m})
			if st.Machines.Delete(id); m != nil {
				st.Machines.Put(id, m)
			}
		}
		list = layout.Update(list, st, "s0", changes)
		s.apply(list...)
		anew := layout.Of(st, "s0")[0]
		for _, device := range []string{anew.Bridge(), anew.Tunnel()} {
			s.Do(func() error {
				l, err := netlink.LinkByName(device)
				if err != nil {
					return err
				}
				has, err := s.fabric.kernel.readEntries(l)
				if wanted := entries(anew, anew.All())[device]; !maps.Equal(has, wanted) {
					t.Errorf("%s: device %s lacks %v and has extra %v", step.what, device, missing(wanted, has), missing(has, wanted))
				}
				return err
			})
		}
	}
}
