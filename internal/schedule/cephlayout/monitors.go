package cephlayout

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
)

// redundantMonitors is the number of monitors in a store that spans several servers.
const redundantMonitors = 3

// Stays reports whether a monitor should remain on its server.
func Stays(st *catalog.State, m *argonv1.CephMonitor) bool {
	s := st.Servers.Get(m.GetServerId())
	return s != nil && !s.GetDrain().GetEvacuate() && record.HasRole(s, record.RoleVote) && s.GetAddress() == m.GetAddress()
}

// AddMonitors adds missing monitors to a store's record. A store has three monitors if its disks are
// on several servers and three servers are suitable, and otherwise one.
func AddMonitors(st *catalog.State, s *catalogv1.Store) {
	d, depth := s.GetDeployment(), max(1, ZoneDepth(st, s))
	zone := func(server *argonv1.Server) string { return zoneAt(server, depth) }
	have, perZone := 0, map[string]int{}
	for _, m := range d.GetMonitors() {
		if Stays(st, m) {
			have++
			perZone[zone(st.Servers.Get(m.GetServerId()))]++
		}
	}
	candidates, want := monitorCandidates(st, s), 1
	if len(DataServers(st, s)) > 1 && have+len(candidates) >= redundantMonitors {
		want = redundantMonitors
	}
	for ; have < want && len(candidates) > 0; have++ {
		best := slices.MinFunc(candidates, func(a, b *argonv1.Server) int { return cmp.Compare(perZone[zone(a)], perZone[zone(b)]) })
		candidates = slices.DeleteFunc(candidates, func(c *argonv1.Server) bool { return c == best })
		perZone[zone(best)]++
		d.Monitors = append(d.Monitors, &argonv1.CephMonitor{
			Name: fmt.Sprintf("m%d-%s", d.GetNextMonitor(), best.GetMeta().GetName()), ServerId: best.GetMeta().GetId(),
			Address: best.GetAddress(),
		})
		d.NextMonitor++
	}
	var addresses []string
	for _, m := range d.GetMonitors() {
		addresses = append(addresses, m.GetAddress())
	}
	s.Ceph.Monitors = deploy.MonHost(addresses...)
}

// monitorCandidates returns the servers that can take a monitor, starting with those that have disks.
func monitorCandidates(st *catalog.State, s *catalogv1.Store) (servers []*argonv1.Server) {
	for _, server := range slices.AppendSeq(DataServers(st, s), st.Servers.Values()) {
		id := server.GetMeta().GetId()
		if CheckServer(st, server) == nil && cephrecord.MonitorOn(s, id) == nil && !slices.Contains(servers, server) {
			servers = append(servers, server)
		}
	}
	return servers
}

// CheckServer returns the reason why a server cannot take a new Ceph daemon, or nil.
func CheckServer(st *catalog.State, s *argonv1.Server) error {
	switch {
	case !record.HasRole(s, record.RoleVote):
		return errors.New("a server without the vote role is not trusted with Ceph's keys")
	case !record.HasRole(s, record.RoleStore):
		return errors.New("the server lacks the store role")
	case !st.Leases.Has(s.GetMeta().GetId()):
		return errors.New("the server is down")
	case s.GetDrain() != nil:
		return errors.New("the server is drained")
	case !record.HasCapability(s, record.CapCephServer):
		return errors.New("the server needs the packages " + deploy.Packages + ", and must run as root")
	}
	if _, err := netip.ParseAddr(s.GetAddress()); err != nil {
		return errors.New("the server's address is a host name, and Ceph needs an IP address")
	}
	return nil
}

// Retired reports whether the leader has removed the named monitor. It is false for a monitor that is
// newer than the record, which happens after the catalog has been restored from a backup.
func Retired(d *argonv1.CephDeployment, name string) bool {
	var number uint32
	_, err := fmt.Sscanf(name, "m%d-", &number)
	return err == nil && number < d.GetNextMonitor() &&
		!slices.ContainsFunc(d.GetMonitors(), func(m *argonv1.CephMonitor) bool { return m.GetName() == name })
}

// MonitorToRemove returns the name of a monitor that should and can be removed now, or "". inQuorum
// has an entry for each member of the monitor map.
func MonitorToRemove(st *catalog.State, d *argonv1.CephDeployment, inQuorum map[string]bool) string {
	quorum := 0
	for _, m := range d.GetMonitors() {
		if !m.GetJoined() && m.GetProblem() == "" && st.Leases.Has(m.GetServerId()) {
			return "" // The monitor map is about to grow.
		}
		if inQuorum[m.GetName()] {
			quorum++
		}
	}
	for _, m := range d.GetMonitors() {
		votes, member := inQuorum[m.GetName()]
		remaining := quorum
		if votes {
			remaining--
		}
		interrupted := m.GetJoined() && !member
		if interrupted || !Stays(st, m) && remaining > (len(inQuorum)-1)/2 {
			return m.GetName()
		}
	}
	return ""
}
