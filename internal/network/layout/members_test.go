package layout

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// TestUpdate checks that incremental updates give the same result as a full computation, for any
// sequence of machine changes.
func TestUpdate(t *testing.T) {
	servers, names := []string{"", "a", "b", "c"}, []string{"m1", "m2", "m3", "m4", "m5"}
	rapid.Check(t, func(t *rapid.T) {
		st := testState()
		list := Of(st, "a")
		// Two machines may swap addresses in one step.
		free := []int{2, 3, 4, 5, 6, 7, 8}
		taken := map[string]int{}
		for range rapid.IntRange(1, 20).Draw(t, "steps") {
			next := st.Clone()
			touched := map[string]bool{}
			for range rapid.IntRange(1, 3).Draw(t, "changes") {
				id := rapid.SampledFrom(names).Draw(t, "machine")
				touched[id] = true
				if n, has := taken[id]; has {
					free = append(free, n)
					delete(taken, id)
				}
				if rapid.IntRange(0, 4).Draw(t, "goes") == 0 {
					next.Machines.Delete(id)
					continue
				}
				i := rapid.IntRange(0, len(free)-1).Draw(t, "address")
				taken[id] = free[i]
				m := testMachine(id, taken[id], rapid.SampledFrom([]string{"shop", "lab", "shop lab"}).Draw(t, "networks"))
				free = slices.Delete(free, i, i+1)
				m.Assignment.ServerId = rapid.SampledFrom(servers).Draw(t, "on")
				m.Assignment.Migration = &argonv1.Migration{ToServerId: rapid.SampledFrom(servers).Draw(t, "to")}
				m.Meta.Labels = map[string]string{"role": rapid.SampledFrom([]string{"app", "db"}).Draw(t, "role")}
				next.Machines.Put(id, m)
			}
			var changes []Change
			for id := range touched {
				changes = append(changes, Change{st.Machines.Get(id), next.Machines.Get(id)})
			}
			was, before := list, formatNetworks(list)
			list = Update(list, next, "a", changes)
			if got, want := formatNetworks(list), formatNetworks(Of(next, "a")); got != want {
				t.Fatalf("incremental result:\n%s\nwant:\n%s", got, want)
			}
			if after := formatNetworks(was); after != before {
				t.Fatalf("the previous value was modified:\n%s\nwant:\n%s", after, before)
			}
			for i, n := range list {
				if i < len(was) && was[i].ID == n.ID {
					checkSince(t, was[i], n)
				}
			}
			st = next
		}
	})
}

// checkSince checks that applying the changes reported by Network.Since to the older network yields
// the newer one.
func checkSince(t *rapid.T, from, to Network) {
	were, are, ok := to.Since(from)
	if !ok {
		return // the member list was rebuilt
	}
	has := map[string]Member{}
	for m := range from.All() {
		has[m.MAC] = m
	}
	for i := range were {
		if old := has[were[i].MAC]; fmt.Sprint(old.Addresses, old.Endpoint) != fmt.Sprint(were[i].Addresses, were[i].Endpoint) {
			t.Fatalf("Since returned old entry %v, want %v", were[i], old)
		}
	}
	for _, m := range are {
		if has[m.MAC] = m; m.Machine == "" {
			delete(has, m.MAC)
		}
	}
	if got, want := members(maps.Values(has)), members(to.All()); got != want {
		t.Fatalf("applying the changes gives\n%s\nwant\n%s", got, want)
	}
}

func members(all func(func(Member) bool)) string {
	return fmt.Sprint(slices.SortedFunc(all, func(a, b Member) int { return cmp.Compare(a.MAC, b.MAC) }))
}

// formatNetworks formats a server's networks in a canonical order.
func formatNetworks(list []Network) string {
	var lines []string
	for _, n := range list {
		for i := range n.Rules {
			slices.Sort(n.Rules[i].Taps)
			slices.SortFunc(n.Rules[i].Peers, netip.Prefix.Compare)
		}
		lines = append(lines, fmt.Sprint(n.ID, members(n.All()), members(slices.Values(n.LocalMembers())), n.Rules, n.Peers, n.Servers, n.FloatingIPs))
	}
	return strings.Join(lines, "\n")
}

// testState returns a catalog with encrypted networks, rules that select machines and labels, and a
// floating IP.
func testState() *catalog.State {
	st, yes := catalog.NewState(), true
	for i, id := range []string{"a", "b", "c"} {
		st.Servers.Put(id, &argonv1.Server{
			Meta: &argonv1.Meta{Id: id}, Roles: record.AllRoles(), Address: fmt.Sprint("192.0.2.", i+1), Encryption: &argonv1.Encryption{PublicKey: "key of " + id},
		})
	}
	for i, id := range []string{"shop", "lab"} {
		st.Networks.Put(id, &catalogv1.Network{Meta: &argonv1.Meta{Id: id}, Vni: uint32(i + 1), Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{
			Overlay: &argonv1.Overlay{Subnets: []string{fmt.Sprintf("10.%d.0.0/16", i)}, Encrypted: &yes},
		}}})
		rule := &argonv1.FirewallRuleSpec{
			NetworkId: id, From: []*argonv1.FirewallPeer{{Kind: &argonv1.FirewallPeer_Label{Label: "role=app"}}},
			To: []*argonv1.FirewallPeer{{Kind: &argonv1.FirewallPeer_MachineId{MachineId: "m1"}}},
		}
		st.Firewall.Put(id, &catalogv1.FirewallRule{Meta: &argonv1.Meta{Id: id}, Spec: rule})
		out := proto.CloneOf(rule)
		out.Egress = true
		st.Firewall.Put(id+"-out", &catalogv1.FirewallRule{Meta: &argonv1.Meta{Id: id + "-out"}, Spec: out})
	}
	st.Networks.Put("office", &catalogv1.Network{Meta: &argonv1.Meta{Id: "office"}, Vni: 3, Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: "br0"}}}})
	st.FloatingIPs.Put("site", &catalogv1.FloatingIP{Meta: &argonv1.Meta{Id: "site"}, Spec: &argonv1.FloatingIPSpec{
		NetworkId: "office", Ips: []string{"192.0.2.50"}, To: &argonv1.FloatingIPTarget{MachineId: "m2"},
	}})
	return st
}

func testMachine(id string, address int, networks string) *catalogv1.Machine {
	m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: id, Name: id}, Spec: &argonv1.MachineSpec{}, Assignment: &catalogv1.Assignment{}}
	for i, n := range strings.Fields(networks) {
		m.Spec.Networks = append(m.Spec.Networks, &argonv1.NetworkInterface{
			NetworkId: n, Mac: fmt.Sprint("of ", address, i), Addresses: []string{fmt.Sprintf("10.%d.0.%d", i, address)},
		})
	}
	return m
}
