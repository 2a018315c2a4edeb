package networks

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file implements floating IPs: addresses in bridged networks that are forwarded to machines.

// maxAddressPorts limits the ports of a floating IP. A user who needs more can forward all ports.
const maxAddressPorts = 100

// FloatingIPs implements the operations on floating IPs.
type FloatingIPs struct {
	Env *resource.Env
}

// CreateFloatingIP creates a floating IP and returns once it is recorded. The server that runs the
// target machine then starts accepting traffic for the address.
func (s FloatingIPs) CreateFloatingIP(ctx context.Context, req *argonv1.CreateFloatingIPRequest) (*argonv1.CreateFloatingIPResponse, error) {
	if err := resource.CheckName("floating-ip", req.GetName()); err != nil {
		return nil, err
	}
	view, err := s.change(ctx, func(_ *resource.Env, st *catalog.State, txn *catalog.Txn) (*argonv1.FloatingIP, error) {
		a, m, err := planFloatingIP(st, req)
		if err == nil && !resource.IsClusterAdmin(ctx, st) {
			err = checkTenantFloatingIP(st, a)
		}
		if err != nil {
			return nil, err
		}
		// Write the target machine's record, so that this transaction conflicts with concurrent
		// changes to that machine; see planTarget. Also write the oldest server's record. Creating
		// a network writes that record too, so no network whose subnet contains the floating IP can
		// be created concurrently.
		txn.Create(a).Put(m).Put(proto.CloneOf(resource.OldestServer(st)))
		return a, nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateFloatingIPResponse{FloatingIp: view}, nil
}

// change calls plan to build a floating IP, commits it, and returns it as the API presents it.
func (s FloatingIPs) change(ctx context.Context, plan func(*resource.Env, *catalog.State, *catalog.Txn) (*argonv1.FloatingIP, error)) (*argonv1.FloatingIPView, error) {
	var a *argonv1.FloatingIP
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		a, err = plan(s.Env, st, txn)
		return err
	})
	if err != nil {
		return nil, err
	}
	if now := st.FloatingIPs.Get(a.GetMeta().GetId()); now != nil {
		a = now
	}
	return FloatingIPView(st, a), nil
}

func planFloatingIP(st *catalog.State, req *argonv1.CreateFloatingIPRequest) (*argonv1.FloatingIP, *argonv1.Machine, error) {
	name := req.GetName()
	is := resource.Object{Kind: "floating-ip", Name: name}
	switch old, ok := resource.ByName(&st.FloatingIPs, name); {
	case old.GetRemoving():
		return nil, nil, errBeingRemoved(st, old)
	case ok:
		return nil, nil, resource.AlreadyExists("floating-ip", name)
	}
	n := tenancy.Network(st, req.GetSpec().GetNetworkId())
	if n == nil {
		return nil, nil, resource.NotFound("network", req.GetSpec().GetNetworkId())
	}
	if n.GetSpec().GetBridged().GetVlan() != 0 {
		return nil, nil, resource.Invalidf("%s: network %s is a VLAN, in which the servers have no addresses: use another network", is, n.GetMeta().GetName())
	}
	if n.GetSpec().GetBridged() == nil {
		return nil, nil, resource.Invalidf("%s: network %s is not reachable from outside the cluster: use a network created with --bridge", is, n.GetMeta().GetName())
	}
	ips, err := freeIPs(st, n, is, req.GetSpec().GetIps())
	if err != nil {
		return nil, nil, err
	}
	a := &argonv1.FloatingIP{Meta: st.NewMeta(name), Spec: &argonv1.FloatingIPSpec{NetworkId: n.GetMeta().GetId(), Ips: ips}}
	m, err := planTarget(st, a, req.GetSpec().GetTo())
	return a, m, err
}

// freeIPs validates the requested addresses, and rejects any that is known to be in use. The
// request must have one IPv4 address, one IPv6 address, or one of each.
func freeIPs(st *catalog.State, n *argonv1.Network, is resource.Object, asked []string) (free []string, err error) {
	kinds := map[bool]bool{}
	for _, text := range asked {
		ip, err := freeIP(st, n, is, text)
		if err != nil {
			return nil, err
		}
		free, kinds[ip.Is4()] = append(free, ip.String()), true
	}
	if len(free) == 0 || len(kinds) < len(free) {
		return nil, resource.Invalidf("%s: specify one unused IP address of its network, or one IPv4 and one IPv6 address", is)
	}
	return free, nil
}

func freeIP(st *catalog.State, n *argonv1.Network, is resource.Object, asked string) (netip.Addr, error) {
	ip, err := netip.ParseAddr(asked)
	if err != nil || ip.Is4In6() || ip.Zone() != "" || !ip.IsGlobalUnicast() {
		return netip.Addr{}, resource.Invalidf("%s: %.50q is not a valid host IP address", is, asked)
	}
	taken, whose := takenSubnets(st)
	own := record.Subnets(n) // the address may be in the bridged network's own subnets
	if i := slices.IndexFunc(taken, func(p netip.Prefix) bool { return p.Contains(ip) && !slices.Contains(own, p) }); i >= 0 {
		return netip.Addr{}, resource.Errorf(resource.ReasonInUse, "%s: %s has %s already: choose another address", is, whose[i], ip)
	}
	if err := checkFreeInBridged(st, n, is, ip); err != nil {
		return netip.Addr{}, err
	}
	if n.GetSpec().GetBridged().GetBgpPeer() != nil {
		return ip, nil // With BGP, routers can forward addresses outside the local subnets.
	}
	return ip, checkOnLink(st, is, ip)
}

// planTarget assigns a floating IP to a machine. The caller must write the returned machine record
// in its transaction. The transaction then conflicts with a concurrent removal of the machine, or a
// concurrent assignment of another floating IP to it.
func planTarget(st *catalog.State, a *argonv1.FloatingIP, asked *argonv1.FloatingIPTarget) (*argonv1.Machine, error) {
	is := resource.Object{Kind: "floating-ip", Name: a.GetMeta().GetName()}
	to := proto.CloneOf(asked)
	m, ok := resource.ByNameOrID(st, &st.Machines, to.GetMachineId())
	if !ok {
		return nil, resource.NotFound("machine", to.GetMachineId())
	}
	name := m.GetMeta().GetName()
	if m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED || appplan.IsSurplus(st, m) {
		return nil, resource.Errorf(resource.ReasonBeingRemoved, "%s: %s %s is being removed", is, record.Noun(m), name)
	}
	if why := unreachable(st, a, m); why != "" {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "%s: %s", is, why)
	}
	to.MachineId = m.GetMeta().GetId()
	a.Spec.To = to
	if err := checkAddressPorts(is, to.GetPorts()); err != nil {
		return nil, err
	}
	for other := range st.FloatingIPsOf(to.GetMachineId()) {
		if other.GetMeta().GetId() != a.GetMeta().GetId() && other.GetSpec().GetNetworkId() == a.GetSpec().GetNetworkId() && sameFamily(a, other) && record.TargetsOverlap(to, other.GetSpec().GetTo()) {
			return nil, resource.Errorf(resource.ReasonInUse, "%s: floating-ip %s already forwards to these ports of the machine: choose other ports (--to %s:PORT), or reassign that floating IP", is, other.GetMeta().GetName(), name)
		}
	}
	return m, nil
}

// sameFamily reports whether two floating IPs have an address family in common.
func sameFamily(a, b *argonv1.FloatingIP) bool {
	is6 := func(ip string) bool { return strings.Contains(ip, ":") }
	return slices.ContainsFunc(a.GetSpec().GetIps(), func(one string) bool {
		return slices.ContainsFunc(b.GetSpec().GetIps(), func(other string) bool { return is6(one) == is6(other) })
	})
}

// unreachable explains why a floating IP cannot be forwarded to a machine as it is currently
// configured, or returns "" if it can.
func unreachable(st *catalog.State, a *argonv1.FloatingIP, m *argonv1.Machine) string {
	for _, text := range a.GetSpec().GetIps() {
		ip, _ := netip.ParseAddr(text)
		i, _ := record.FloatingIPBackend(ip, m)
		n := st.Networks.Get(i.GetNetworkId())
		switch {
		case n == nil:
			return fmt.Sprintf("machine %s has no known address to which %s could be forwarded: it must be in a network whose addresses Argon manages", m.GetMeta().GetName(), ip)
		case n.GetSpec().GetOverlay().GetIsolated():
			return fmt.Sprintf("machine %s is in network %s, which is isolated", m.GetMeta().GetName(), n.GetMeta().GetName())
		}
	}
	return ""
}

// CheckFloatingIPsRoutable rejects a change of a machine's networks that would make it unreachable
// for one of its floating IPs.
func CheckFloatingIPsRoutable(st *catalog.State, m *argonv1.Machine) error {
	for a := range st.FloatingIPsOf(m.GetMeta().GetId()) {
		if why := unreachable(st, a, m); why != "" {
			return resource.Errorf(resource.ReasonInUse, "%s is the target of floating IP %s, which must be reassigned or removed first", resource.Object{Kind: record.Noun(m), Name: m.GetMeta().GetName()}, a.GetMeta().GetName()).
				Suggest(resource.Remedy(resource.ActionUpdate, "floating-ip", a.GetMeta().GetName()))
		}
	}
	return nil
}

func checkAddressPorts(is resource.Object, ports []*argonv1.FloatingIPPort) error {
	if len(ports) > maxAddressPorts {
		return resource.Invalidf("%s: too many ports: %d (limit %d; specify none to forward all ports)", is, len(ports), maxAddressPorts)
	}
	seen := map[string]bool{}
	for _, p := range ports {
		key := fmt.Sprint(p.GetPort(), p.GetUdp())
		if p.GetPort() == 0 || p.GetPort() > math.MaxUint16 || seen[key] {
			return resource.Invalidf("%s: invalid or duplicate port %d", is, p.GetPort())
		}
		seen[key] = true
	}
	return nil
}

// FloatingIPView returns the API view of a floating IP.
func FloatingIPView(st *catalog.State, a *argonv1.FloatingIP) *argonv1.FloatingIPView {
	n, m := st.Networks.Get(a.GetSpec().GetNetworkId()), st.Machines.Get(a.GetSpec().GetTo().GetMachineId())
	v := &argonv1.FloatingIPView{FloatingIp: a, Network: n.GetMeta().GetName(), Machine: m.GetMeta().GetName(), UnavailableServers: serversWithout(st, n.GetSpec().GetBridged())}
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
		v.Problem = fmt.Sprintf("%s %s is not running", record.Noun(m), v.Machine)
	case slices.Contains(v.UnavailableServers, server):
		v.Problem = fmt.Sprintf("server %s, which %s %s runs on, has no bridge %s", server, record.Noun(m), v.Machine, n.GetSpec().GetBridged().GetBridge())
	default:
		v.Problem = unreachable(st, a, m)
	}
	if v.Problem == "" {
		v.Server = server
	}
	return v
}

// explainRelease describes the wait for a server to release a floating IP.
func explainRelease(st *catalog.State, serverID string) string {
	if placement.Alive(st, serverID) {
		return fmt.Sprintf("waiting for server %s to release the address", resource.ServerName(st, serverID))
	}
	return fmt.Sprintf("server %s is lost and may still answer for the address", resource.ServerName(st, serverID))
}

func (s FloatingIPs) ListFloatingIPs(ctx context.Context, req *argonv1.ListFloatingIPsRequest) (*argonv1.ListFloatingIPsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(req, resource.ByNames(&st.FloatingIPs, req.GetNamePrefix()), func(*argonv1.FloatingIP) bool { return true })
	if err != nil {
		return nil, err
	}
	return &argonv1.ListFloatingIPsResponse{FloatingIps: resource.MapViews(st, list, FloatingIPView), NextPageToken: next}, nil
}

func (s FloatingIPs) GetFloatingIP(ctx context.Context, req *argonv1.GetFloatingIPRequest) (*argonv1.GetFloatingIPResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	a, ok := resource.ByName(&st.FloatingIPs, req.GetName())
	if !ok {
		return nil, resource.NotFound("floating-ip", req.GetName())
	}
	return &argonv1.GetFloatingIPResponse{FloatingIp: FloatingIPView(st, a)}, nil
}

// SetFloatingIP reassigns a floating IP, and returns once that is recorded. The new target's server
// answers when the previous server has released the address.
func (s FloatingIPs) SetFloatingIP(ctx context.Context, req *argonv1.SetFloatingIPRequest) (*argonv1.SetFloatingIPResponse, error) {
	view, err := s.change(ctx, func(env *resource.Env, st *catalog.State, txn *catalog.Txn) (*argonv1.FloatingIP, error) {
		old, ok := resource.ByName(&st.FloatingIPs, req.GetName())
		if !ok {
			return nil, resource.NotFound("floating-ip", req.GetName())
		}
		if err := resource.CheckRevision("floating-ip", old.GetMeta(), req); err != nil {
			return nil, err
		}
		if old.GetRemoving() {
			return nil, errBeingRemoved(st, old)
		}
		a := proto.CloneOf(old)
		m, err := planTarget(st, a, req.GetTo())
		if err != nil {
			return nil, err
		}
		if m.GetMeta().GetId() != old.GetSpec().GetTo().GetMachineId() {
			if err := requestRelease(st, txn, old, a); err != nil {
				return nil, err
			}
		}
		env.SetChangedBy(ctx, st, a.GetMeta())
		txn.Put(a).Put(m)
		return a, nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetFloatingIPResponse{FloatingIp: view}, nil
}

// errBeingRemoved returns the error for a request that needs a removed floating IP or its name.
func errBeingRemoved(st *catalog.State, a *argonv1.FloatingIP) error {
	is := resource.Object{Kind: "floating-ip", Name: a.GetMeta().GetName()}
	if id := record.AwaitedServer(a, ""); id != "" {
		return resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed: %s", is, explainRelease(st, id))
	}
	return resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", is)
}

// requestRelease adds a pending release to a for each server that may answer on behalf of old's
// target. A server that has a lease may already be disconnected (docs/decisions/0085).
func requestRelease(st *catalog.State, txn *catalog.Txn, old, a *argonv1.FloatingIP) error {
	machineID := old.GetSpec().GetTo().GetMachineId()
	m := st.Machines.Get(machineID)
	if m == nil {
		return nil
	}
	if err := checkReleasable(st, old); err != nil {
		return err
	}
	txn.Put(m) // conflicts with a concurrent change of the machine's servers
	on := m.GetAssignment()
	for _, id := range []string{on.GetServerId(), on.GetFormerServerId(), on.GetMigration().GetToServerId()} {
		release := &argonv1.FloatingIPRelease{ServerId: id, MachineId: machineID}
		listed := slices.ContainsFunc(a.GetPendingReleases(), func(r *argonv1.FloatingIPRelease) bool { return proto.Equal(r, release) })
		if st.Servers.Has(id) && !listed {
			a.PendingReleases = append(a.PendingReleases, release)
		}
	}
	return nil
}

// checkReleasable rejects taking a floating IP from a machine that is assigned to a lost server, or is
// still failing over from one. That server cannot learn of the change, and answers for the address as
// long as it runs the machine.
func checkReleasable(st *catalog.State, a *argonv1.FloatingIP) error {
	m := st.Machines.Get(a.GetSpec().GetTo().GetMachineId())
	id := cmp.Or(workload.PromisedServer(st, m), m.GetAssignment().GetServerId())
	if !st.Servers.Has(id) || placement.Alive(st, id) {
		return nil
	}
	server := resource.ServerName(st, id)
	return resource.Errorf(resource.ReasonServerDown, "%s: server %s is lost, and may still answer for the address for as long as it may be running %s %s",
		resource.Object{Kind: "floating-ip", Name: a.GetMeta().GetName()}, server, record.Noun(m), m.GetMeta().GetName()).
		Suggest(resource.Remedy(resource.ActionConfirmOff, "server", server))
}

// RemoveFloatingIP removes a floating IP. If a server may be answering for the address, the record
// remains without a target, and the controller deletes it when the address has been released.
func (s FloatingIPs) RemoveFloatingIP(ctx context.Context, req *argonv1.RemoveFloatingIPRequest) (*argonv1.RemoveFloatingIPResponse, error) {
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		a, ok := resource.ByName(&st.FloatingIPs, req.GetName())
		if !ok {
			return resource.NotFound("floating-ip", req.GetName())
		}
		if err := resource.CheckRevision("floating-ip", a.GetMeta(), req); err != nil || a.GetRemoving() {
			return err
		}
		a = proto.CloneOf(a)
		if err := requestRelease(st, txn, a, a); err != nil {
			return err
		}
		if len(a.GetPendingReleases()) == 0 {
			txn.Delete(a)
			return nil
		}
		a.Removing, a.Spec.To = true, nil
		s.Env.SetChangedBy(ctx, st, a.GetMeta())
		txn.Put(a)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.RemoveFloatingIPResponse{}, nil
}

// CheckNoFloatingIPs rejects the removal of a resource that floating IPs depend on, which would
// silently break them.
func CheckNoFloatingIPs(is resource.Object, addresses []*argonv1.FloatingIP) error {
	if len(addresses) == 0 {
		return nil
	}
	var names []string
	for _, a := range addresses {
		names = append(names, a.GetMeta().GetName())
	}
	slices.Sort(names)
	if is.Kind == "machine" {
		return resource.Errorf(resource.ReasonInUse, "%s is the target of floating IP %s, which must be reassigned or removed first", is, strings.Join(names, ", ")).
			Suggest(resource.Remedy(resource.ActionUpdate, "floating-ip", ""))
	}
	return resource.Errorf(resource.ReasonInUse, "%s is used by floating IP %s: remove the floating IP first", is, strings.Join(names, ", "))
}
