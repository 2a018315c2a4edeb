package driver

import (
	"cmp"
	"net/netip"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
)

// This file tells placement, networks and the rules of servers what the daemons of stores need, so that none of them
// reads a store's own records.

// Deployment is the store whose daemons run on the cluster's servers. The zero value has no daemons.
type Deployment struct{ store *catalogv1.Store }

// Deployed returns the cluster's deployment.
func Deployed(st *catalog.State) Deployment { return Deployment{cephrecord.DeployedStore(st)} }

// Name returns the name of the store, or "" if none is deployed.
func (p Deployment) Name() string { return p.store.GetMeta().GetName() }

// RunsOn reports whether a server has any of the daemons.
func (p Deployment) RunsOn(serverID string) bool { return cephrecord.RunsCeph(p.store, serverID) }

// FixedAddress returns the address that a daemon requires its server to keep, or "".
func (p Deployment) FixedAddress(serverID string) string {
	return cephrecord.MonitorOn(p.store, serverID).GetAddress()
}

// Ports returns the TCP ports on which the daemons may listen on any server.
func (p Deployment) Ports() []uint16 {
	if p.store == nil {
		return nil
	}
	return DaemonPorts()
}

// Redundancy says which failures a deployed store survives. Any set of its servers may hold the same data.
type Redundancy struct {
	// Created is set once the store can hold data.
	Created bool
	// Voters has the IDs of the servers of which a majority must be up.
	Voters []string
	// DisksUp maps the ID of each server with data to whether all of its disks are up.
	DisksUp map[string]bool
	// The store serves I/O while it lacks at most Spare of its Replicas.
	Replicas, Spare int
	// Reduced is set while some data lacks a replica.
	Reduced bool
}

// Redundancy returns the store's current redundancy.
func (p Deployment) Redundancy() Redundancy {
	d := p.store.GetDeployment()
	r := Redundancy{
		Created: d.GetCreated(), DisksUp: map[string]bool{}, Reduced: p.store.GetStatus().GetRedundancyReduced(),
		Replicas: int(d.GetReplicas()), Spare: int(d.GetReplicas() / 2), // Ceph's min_size is size - size/2.
	}
	for _, m := range d.GetMonitors() {
		r.Voters = append(r.Voters, m.GetServerId())
	}
	for _, disk := range d.GetDisks() {
		if disk.GetPhase() == cephrecord.OSDActive || disk.GetPhase() == cephrecord.OSDDraining {
			othersUp, seen := r.DisksUp[disk.GetServerId()]
			r.DisksUp[disk.GetServerId()] = disk.GetUp() && (othersUp || !seen)
		}
	}
	return r
}

const (
	// osdMemory is Ceph's default osd_memory_target.
	osdMemory = 4 << 30
	// monitorMemory covers a monitor, and the manager and the metadata server that run beside it.
	monitorMemory = 2 << 30
)

// MemoryOn returns the memory that is allocated to the store's daemons on a server. It is at most half
// of the server's memory, so that a small server can still run workloads.
func (p Deployment) MemoryOn(s *argonv1.Server) uint64 {
	id := s.GetMeta().GetId()
	memory := uint64(len(cephrecord.OSDsOn(p.store, id))) * osdMemory
	if cephrecord.MonitorOn(p.store, id) != nil {
		memory += monitorMemory
	}
	return min(memory, s.GetCapacity().GetMemoryBytes()/2)
}

// DiskViews returns views of a server's disks in the store.
func (p Deployment) DiskViews(s *argonv1.Server) (views []*argonv1.DiskView) {
	for _, d := range cephrecord.OSDsOn(p.store, s.GetMeta().GetId()) {
		name, problem := cephrecord.OSDName(d), d.GetProblem()
		if d.GetPhase() == cephrecord.OSDActive && !d.GetUp() && d.GetUsedBytes() > 0 { // A new OSD has no usage until it has started.
			problem = cmp.Or(problem, "the OSD is down")
		}
		views = append(views, &argonv1.DiskView{
			Server: s.GetMeta().GetName(), Store: p.Name(), Phase: d.GetPhase(),
			WaitingFor: d.GetWaitingFor(),
			Disk: &argonv1.Disk{
				Name: name, Id: d.GetUuid(), Path: d.GetPath(), Leaving: d.GetLeaving(), Problem: problem,
				Encrypted: d.GetKeyId() != "", KeyId: d.GetKeyId(),
			},
			Usage: &argonv1.DiskUsage{
				Name: name, TotalBytes: d.GetSizeBytes(),
				FreeBytes: d.GetSizeBytes() - min(d.GetSizeBytes(), d.GetUsedBytes()),
			},
		})
	}
	return views
}

// Needs names the monitor and the disks on a server that the store still needs.
func (p Deployment) Needs(serverID string) (needed []string) {
	suffix := " of store " + p.Name()
	if m := cephrecord.MonitorOn(p.store, serverID); m != nil {
		needed = append(needed, "monitor "+m.GetName()+suffix)
	}
	for _, d := range cephrecord.OSDsOn(p.store, serverID) {
		if d.GetPhase() < cephrecord.OSDDrained {
			needed = append(needed, "disk "+cephrecord.OSDName(d)+suffix)
		}
	}
	return needed
}

// DaemonAddresses returns the sorted addresses of all stores' monitors, and of the other daemons of external stores. A storage
// network usually admits the servers by their addresses, so a workload must not reach these daemons through its server.
func DaemonAddresses(st *catalog.State) (list []netip.Addr) {
	for s := range st.Stores.Values() {
		// Clients also try a monitor that has left Ceph's map, or whose server has been removed by force.
		monitors, _ := cephrecord.ParseMonitors(s.GetCeph().GetMonitors()) // The catalog holds only valid lists.
		for _, m := range monitors {
			list = append(list, m.Addr())
		}
		for _, text := range s.GetStatus().GetDaemonAddresses() {
			if a, err := netip.ParseAddr(text); err == nil {
				list = append(list, a)
			}
		}
	}
	slices.SortFunc(list, netip.Addr.Compare)
	return slices.Compact(list)
}

// StoreEncrypted reports whether Argon has deployed a store and has encrypted all of its disks.
func StoreEncrypted(s *catalogv1.Store) bool { return cephrecord.Encrypted(s) }

// StoreWithKey returns the store whose key is in the named secret, or nil.
func StoreWithKey(st *catalog.State, secret string) *catalogv1.Store {
	for s := range st.Stores.Values() {
		if s.GetCeph().GetKeySecret() == secret && st.Project() == "" { // Store keys are in the default project.
			return s
		}
	}
	return nil
}

// MonitorPorts returns the default TCP ports of a store's monitors. A workload that answers there can take over
// the store's clients (decision 0131).
func MonitorPorts() []uint16 { return []uint16{cephrecord.MonitorPort, cephrecord.LegacyMonitorPort} }

// Reserves reports whether workloads may not publish a TCP port while a deployed or an external store exists. The
// monitors of an external store may run on the cluster's servers too.
func Reserves(deployed bool, port uint32) bool {
	return slices.Contains(MonitorPorts(), uint16(port)) || deployed && IsDaemonPort(uint16(port))
}

// IsDaemonPort reports whether the daemons of a store may listen on a TCP port.
func IsDaemonPort(port uint16) bool {
	return slices.Contains(MonitorPorts(), port) || port >= cephrecord.FirstDaemonPort && port <= cephrecord.LastDaemonPort
}

// DaemonPorts returns every port for which IsDaemonPort holds, in ascending order.
func DaemonPorts() (ports []uint16) {
	for port := range uint16(cephrecord.LastDaemonPort + 1) {
		if IsDaemonPort(port) {
			ports = append(ports, port)
		}
	}
	return ports
}
