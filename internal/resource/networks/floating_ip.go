package networks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file implements floating IPs: addresses in bridged networks that are forwarded to machines.

// FloatingIPKind returns the rules of floating IPs.
func FloatingIPKind() standard.Kind {
	return standard.Rules[*catalogv1.FloatingIP, *argonv1.FloatingIP]{
		Default: normalizeIPs, Validate: validateFloatingIP, Plan: planFloatingIP, Delete: deleteFloatingIP,
		Show: showFloatingIP,
	}
}

func floatingIPObject(a *catalogv1.FloatingIP) resource.Object {
	return resource.Object{Kind: catalog.KindFloatingIP, Name: a.GetMeta().GetName()}
}

func normalizeIPs(_ context.Context, _ *catalog.State, a *catalogv1.FloatingIP) error {
	for i, text := range a.GetSpec().GetIps() {
		if ip, err := netip.ParseAddr(text); err == nil {
			a.Spec.Ips[i] = ip.String()
		}
	}
	return nil
}

func validateFloatingIP(a *catalogv1.FloatingIP) error {
	families := map[bool]bool{}
	for _, text := range a.GetSpec().GetIps() {
		if !isHostAddress(text) {
			return fmt.Errorf("%.50q is not a valid host IP address", text)
		}
		families[strings.Contains(text, ":")] = true
	}
	if len(families) == 0 || len(families) < len(a.GetSpec().GetIps()) {
		return errors.New("specify one unused IP address of its network, or one IPv4 and one IPv6 address")
	}
	ports := a.GetSpec().GetTo().GetPorts()
	for i, p := range ports {
		if slices.ContainsFunc(ports[:i], func(other *argonv1.FloatingIPPort) bool { return proto.Equal(other, p) }) {
			return fmt.Errorf("duplicate port %d", p.GetPort())
		}
	}
	return nil
}

// planFloatingIP checks new addresses and a new target. The target's server answers when the previous server has
// released the addresses.
func planFloatingIP(ctx context.Context, w standard.Write, old, a *catalogv1.FloatingIP) error {
	if old == nil {
		w.Txn.Serialize(w.State.Revision) // A new network or a new server could take the addresses.
		if err := checkNewAddresses(ctx, w.State, a); err != nil {
			return err
		}
	} else if proto.Equal(old.GetSpec(), a.GetSpec()) {
		return nil
	}
	if w.Restoring && a.GetSpec().GetTo().GetMachineId() == "" {
		return nil // The controller had deleted the instance that was its target.
	}
	if err := planTarget(w.State, w.Txn, a); err != nil {
		return err
	}
	if old.GetSpec().GetTo().GetMachineId() == a.GetSpec().GetTo().GetMachineId() {
		return nil
	}
	return requestRelease(w.State, w.Txn, old, a)
}

func checkNewAddresses(ctx context.Context, st *catalog.State, a *catalogv1.FloatingIP) error {
	is, n := floatingIPObject(a), st.Networks.Get(a.GetSpec().GetNetworkId())
	switch lan := n.GetSpec().GetBridged(); {
	case lan == nil:
		return resource.Invalidf("%s: %s is not reachable from outside the cluster: use a network created with --bridge",
			is, networkObject(n))
	case lan.GetVlan() != 0:
		return resource.Invalidf("%s: %s is a VLAN, in which the servers have no addresses: use another network",
			is, networkObject(n))
	}
	for _, ip := range record.FloatingAddresses(a) {
		if err := checkFreeIP(st, n, is, ip); err != nil {
			return err
		}
	}
	if resource.IsClusterAdmin(ctx, st) {
		return nil
	}
	return checkTenantFloatingIP(st, a)
}

func checkFreeIP(st *catalog.State, n *catalogv1.Network, is resource.Object, ip netip.Addr) error {
	taken, whose := takenSubnets(st)
	own := record.Subnets(n) // the address may be in the bridged network's own subnets
	if i := slices.IndexFunc(taken, func(p netip.Prefix) bool { return p.Contains(ip) && !slices.Contains(own, p) }); i >= 0 {
		return resource.Errorf(resource.ReasonInUse, "%s: %s has %s already: choose another address", is, whose[i], ip)
	}
	if err := checkFreeInBridged(st, n, is, ip); err != nil {
		return err
	}
	if n.GetSpec().GetBridged().GetBgpPeer() != nil {
		return nil // With BGP, routers can forward addresses outside the local subnets.
	}
	return checkOnLink(st, is, ip)
}

func planTarget(st *catalog.State, txn *catalog.Txn, a *catalogv1.FloatingIP) error {
	is, to := floatingIPObject(a), a.GetSpec().GetTo()
	m := st.Machines.Get(to.GetMachineId())
	if m == nil {
		return resource.Invalidf("%s: a target machine is required", is)
	}
	txn.Touch(m) // This conflicts with another floating IP that takes the same ports.
	name := m.GetMeta().GetName()
	if record.ToRemove(m) || appplan.IsSurplus(st, m) {
		return resource.Errorf(resource.ReasonBeingRemoved, "%s: %s %s is being removed", is, record.Noun(m), name)
	}
	if why := unreachable(st, a, m); why != "" {
		return resource.Errorf(resource.ReasonUnsuitable, "%s: %s", is, why)
	}
	for other := range st.FloatingIPsOf(to.GetMachineId()) {
		if other.GetMeta().GetId() == a.GetMeta().GetId() || other.GetSpec().GetNetworkId() != a.GetSpec().GetNetworkId() {
			continue
		}
		if sameFamily(a, other) && record.TargetsOverlap(to, other.GetSpec().GetTo()) {
			const advice = "choose other ports (--to %s:PORT), or reassign that floating IP"
			return resource.Errorf(resource.ReasonInUse, "%s: %s already forwards to these ports of the machine: "+advice,
				is, floatingIPObject(other), name)
		}
	}
	return nil
}

// sameFamily reports whether two floating IPs have an address family in common.
func sameFamily(a, b *catalogv1.FloatingIP) bool {
	is6 := func(ip string) bool { return strings.Contains(ip, ":") }
	return slices.ContainsFunc(a.GetSpec().GetIps(), func(one string) bool {
		return slices.ContainsFunc(b.GetSpec().GetIps(), func(other string) bool { return is6(one) == is6(other) })
	})
}

// unreachable explains why a floating IP cannot be forwarded to a machine as it is currently
// configured, or returns "" if it can.
func unreachable(st *catalog.State, a *catalogv1.FloatingIP, m *catalogv1.Machine) string {
	for _, ip := range record.FloatingAddresses(a) {
		i, _ := record.FloatingIPBackend(ip, m)
		n := st.Networks.Get(i.GetNetworkId())
		switch {
		case n == nil:
			return fmt.Sprintf("machine %s has no known address to which %s could be forwarded: "+
				"it must be in a network whose addresses Argon manages",
				m.GetMeta().GetName(), ip)
		case n.GetSpec().GetOverlay().GetIsolated():
			return fmt.Sprintf("machine %s is in network %s, which is isolated", m.GetMeta().GetName(), n.GetMeta().GetName())
		}
	}
	return ""
}

// CheckFloatingIPsRoutable rejects a change of a machine's networks that would make it unreachable
// for one of its floating IPs.
func CheckFloatingIPsRoutable(st *catalog.State, m *catalogv1.Machine) error {
	for a := range st.FloatingIPsOf(m.GetMeta().GetId()) {
		if why := unreachable(st, a, m); why != "" {
			return resource.Errorf(resource.ReasonInUse,
				"%s is the target of floating IP %s, which must be reassigned or removed first",
				resource.Object{Kind: record.Noun(m), Name: m.GetMeta().GetName()}, a.GetMeta().GetName()).
				Suggest(resource.Remedy(resource.ActionUpdate, "floating-ip", a.GetMeta().GetName()))
		}
	}
	return nil
}

func showFloatingIP(st *catalog.State, _ authz.Rights, a *catalogv1.FloatingIP, out *argonv1.FloatingIP) bool {
	n, m := st.Networks.Get(a.GetSpec().GetNetworkId()), st.Machines.Get(a.GetSpec().GetTo().GetMachineId())
	v := &argonv1.FloatingIPStatus{UnavailableServers: serversWithout(st, n.GetSpec().GetBridged())}
	for _, r := range a.GetPendingReleases() {
		v.ReleasingServers = append(v.ReleasingServers, resource.ServerName(st, r.GetServerId()))
	}
	on := m.GetAssignment().GetServerId()
	server := resource.ServerName(st, on)
	switch hold := workload.HoldOf(st, m); {
	case record.AwaitedServer(a, on) != "":
		v.Problem = explainRelease(st, record.AwaitedServer(a, on))
	case a.GetRemoving():
		v.Problem = "the floating IP is being removed"
	case m == nil:
		v.Problem = "its machine no longer exists"
	case hold.MayRun():
		v.Problem = hold.Explain(st, m)
	case on == "" || !record.HasGuest(m):
		v.Problem = fmt.Sprintf("%s %s is not running", record.Noun(m), m.GetMeta().GetName())
	case slices.Contains(v.UnavailableServers, server):
		v.Problem = fmt.Sprintf("server %s, which %s %s runs on, has no bridge %s",
			server, record.Noun(m), m.GetMeta().GetName(), n.GetSpec().GetBridged().GetBridge())
	default:
		v.Problem = unreachable(st, a, m)
	}
	if v.Problem == "" {
		v.Server = server
	}
	out.Status = v
	schema.SetConditions(out, v.GetProblem(), "")
	return true
}

// explainRelease describes the wait for a server to release a floating IP.
func explainRelease(st *catalog.State, serverID string) string {
	if placement.Alive(st, serverID) {
		return fmt.Sprintf("waiting for server %s to release the address", resource.ServerName(st, serverID))
	}
	return fmt.Sprintf("server %s is lost and may still answer for the address", resource.ServerName(st, serverID))
}

// requestRelease adds a pending release to a for each server that may answer on behalf of old's
// target. A server that has a lease may already be disconnected (docs/decisions/0085).
func requestRelease(st *catalog.State, txn *catalog.Txn, old, a *catalogv1.FloatingIP) error {
	machineID := old.GetSpec().GetTo().GetMachineId()
	m := st.Machines.Get(machineID)
	if m == nil {
		return nil
	}
	if err := checkReleasable(st, old); err != nil {
		return err
	}
	txn.Touch(m) // conflicts with a concurrent change of the machine's servers
	on := m.GetAssignment()
	for _, id := range []string{on.GetServerId(), on.GetFormerServerId(), on.GetMigration().GetToServerId()} {
		release := &catalogv1.FloatingIPRelease{ServerId: id, MachineId: machineID}
		listed := slices.ContainsFunc(a.GetPendingReleases(), func(r *catalogv1.FloatingIPRelease) bool { return proto.Equal(r, release) })
		if st.Servers.Has(id) && !listed {
			a.PendingReleases = append(a.PendingReleases, release)
		}
	}
	return nil
}

// checkReleasable rejects taking a floating IP from a machine that is assigned to a lost server, or is
// still failing over from one. That server cannot learn of the change, and answers for the address as
// long as it runs the machine.
func checkReleasable(st *catalog.State, a *catalogv1.FloatingIP) error {
	m := st.Machines.Get(a.GetSpec().GetTo().GetMachineId())
	id := cmp.Or(workload.PromisedServer(st, m), m.GetAssignment().GetServerId())
	if !st.Servers.Has(id) || placement.Alive(st, id) {
		return nil
	}
	server := resource.ServerName(st, id)
	return resource.Errorf(resource.ReasonServerDown,
		"%s: server %s is lost, and may still answer for the address for as long as it may be running %s %s",
		resource.Object{Kind: "floating-ip", Name: a.GetMeta().GetName()}, server, record.Noun(m), m.GetMeta().GetName()).
		Suggest(resource.Remedy(resource.ActionConfirmOff, "server", server))
}

// deleteFloatingIP keeps the record, without a target, for as long as a server may answer for the addresses.
func deleteFloatingIP(_ context.Context, w standard.Write, a *catalogv1.FloatingIP) error {
	if a.GetRemoving() {
		return nil
	}
	err := requestRelease(w.State, w.Txn, a, a)
	a.Removing, a.Spec.To = len(a.GetPendingReleases()) > 0, nil
	return err
}

// CheckNoFloatingIPs rejects the removal of a resource that floating IPs depend on, which would
// silently break them.
func CheckNoFloatingIPs(is resource.Object, addresses []*catalogv1.FloatingIP) error {
	if len(addresses) == 0 {
		return nil
	}
	names := resource.NamesOf(addresses)
	slices.Sort(names)
	return resource.Errorf(resource.ReasonInUse, "%s is used by floating IP %s: remove the floating IP first",
		is, strings.Join(names, ", "))
}
