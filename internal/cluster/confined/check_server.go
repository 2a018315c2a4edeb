package confined

import (
	"encoding/base64"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/hostdev"
)

const (
	// maxServer limits the size of a server's record in bytes, because every other server receives
	// that record.
	maxServer = 128 << 10
	// maxLeaveParallel limits the number of concurrent migrations that a stopping server may
	// request.
	maxLeaveParallel = 64
	// maxCapability is the highest value of the Capability enum that a server may report.
	maxCapability = 64
	// maxDisks limits the disks in a server's record and in its usage. Placement compares each of one list with the other.
	maxDisks = 128
	// maxQEMUSupport limits the size of Server.qemu, in bytes.
	maxQEMUSupport = 2 << 10
	// maxRunID limits the length of the IDs with which a server reports its stop and start.
	maxRunID = 128
)

// server validates a confined server's update to its own record. The server may report facts about
// itself. Only operators and voters may set its name, labels, zone, roles, ports, etcd membership
// and certificate serial number.
func (c checker) server(was, is, next *argonv1.Server) error {
	if was.GetMeta().GetId() != c.caller {
		return denied("change another server")
	}
	// The servers' architectures determine the defaults for new machines and images.
	if was.GetArchitecture() != argonv1.Architecture_ARCHITECTURE_UNSPECIFIED && is.GetArchitecture() != was.GetArchitecture() {
		return denied("change its architecture")
	}
	copyFacts(is, next)
	if mayChangeDrain(was.GetDrain(), is.GetDrain()) {
		next.Drain = is.GetDrain()
	}
	// Setting the flag blocks failover, so a server needs the operator's consent for that. A confined
	// server is never the only server.
	if c.st.Cluster.GetHaPaused() != nil || !is.GetUnfenced() {
		next.Unfenced = is.GetUnfenced()
	}
	for _, rule := range []func(was, is, next *argonv1.Server) error{
		c.addresses, c.encryption, disks, capabilities, inventory, qemuSupport, stopAndStart,
	} {
		if err := rule(was, is, next); err != nil {
			return err
		}
	}
	return checkReport(is, max(maxServer, proto.Size(was)))
}

// copyFacts copies the fields that describe the server's host.
func copyFacts(from, to *argonv1.Server) {
	to.Capacity, to.Used, to.BusyPercent, to.Version = from.Capacity, from.Used, from.BusyPercent, from.Version
	to.Acceleration, to.AccelerationDetail = from.Acceleration, from.AccelerationDetail
	to.Architecture, to.CpuLevel, to.CpuName = from.Architecture, from.CpuLevel, from.CpuName
	to.Containment, to.Confinement, to.DirectoryProblem = from.Containment, from.Confinement, from.DirectoryProblem
	to.NoOutboundReason, to.ClosedPorts, to.HostAddresses = from.NoOutboundReason, from.ClosedPorts, from.HostAddresses
	to.HostRoutes, to.LinkMtu, to.FirewallConflicts = from.HostRoutes, from.LinkMtu, from.FirewallConflicts
	to.Bridges, to.Nics, to.Proxy = from.Bridges, from.Nics, from.Proxy
	to.CertificateExpires, to.TrustedCas, to.IssuingCa = from.CertificateExpires, from.TrustedCas, from.IssuingCa
	to.SecretKeyId, to.ClockOffset = from.SecretKeyId, from.ClockOffset
	to.MainNetworkDown, to.DataNetworkDown = from.MainNetworkDown, from.DataNetworkDown
}

// mayChangeDrain reports whether a change to the drain field only announces the server's own
// shutdown, or withdraws that announcement.
func mayChangeDrain(was, is *argonv1.Drain) bool {
	if was != nil {
		return was.GetLeaving() && is == nil
	}
	return is.GetLeaving() && !is.GetEvacuate() && !is.GetAllowDowntime() && is.GetParallel() <= maxLeaveParallel
}

// qemuSupport limits a server's report of its QEMU, which other servers scan whenever they start a machine.
func qemuSupport(_, is, next *argonv1.Server) error {
	next.Qemu = is.GetQemu()
	return checkReport(is.GetQemu(), maxQEMUSupport)
}

// inventory limits a server's report of its host resources. Placement scans the lists, and copies
// the addresses of devices into the records of machines.
func inventory(_, is, next *argonv1.Server) error {
	const maxAddress, maxPageSizes = 64, 16
	devices := is.GetInventory().GetDevices()
	if len(devices) > hostdev.MaxDevices || len(is.GetInventory().GetHugePages()) > maxPageSizes ||
		slices.ContainsFunc(devices, func(d *argonv1.HostDevice) bool { return len(d.GetAddress()) > maxAddress }) {
		return denied("report an oversized inventory")
	}
	next.Inventory = is.GetInventory()
	return nil
}

// stopAndStart lets a server report that it is stopping or has started.
func stopAndStart(_, is, next *argonv1.Server) error {
	if max(proto.Size(is.GetStop()), len(is.GetStartId()), len(is.GetStartedDuringShutdown())) > maxRunID {
		return denied("report a stop or start with an ID of more than %d bytes", maxRunID)
	}
	next.Stop, next.StartId, next.StartedDuringShutdown = is.GetStop(), is.GetStartId(), is.GetStartedDuringShutdown()
	return nil
}

// addresses validates a change to a server's addresses. A new address must not be in use by another
// server or by an overlay network.
func (c checker) addresses(was, is, next *argonv1.Server) error {
	if is.GetAddress() != was.GetAddress() {
		if err := c.checkAddress(was, is.GetAddress()); err != nil {
			return err
		}
		next.Address, next.AddressChanges = is.GetAddress(), was.GetAddressChanges()+1
	}
	if is.GetDataAddress() != was.GetDataAddress() && is.GetDataAddress() != "" {
		if err := c.checkAddress(was, is.GetDataAddress()); err != nil {
			return err
		}
	}
	next.DataAddress = is.GetDataAddress()
	return nil
}

func (c checker) checkAddress(own *argonv1.Server, address string) error {
	if !record.ValidAddress(address) {
		return denied("use the invalid address %.64q", address)
	}
	for id, other := range c.st.Servers.All() {
		if id != c.caller && (record.SameAddress(other.GetAddress(), address) || record.SameAddress(other.GetDataAddress(), address)) {
			return denied("use address %s of server %s", address, other.GetMeta().GetName())
		}
	}
	set := c.st.Cluster.GetSettings()
	if record.SameAddress(set.GetConsoleIp(), address) || record.SameAddress(set.GetConsoleName(), address) {
		return denied("use the console's address %s", address)
	}
	if record.Loopback(address) && !record.Loopback(own.GetAddress()) {
		return denied("change its address to the loopback address %s", address)
	}
	ip, err := netip.ParseAddr(address)
	if err != nil {
		return nil // It is a host name.
	}
	ip = ip.Unmap()
	for n := range c.st.Networks.Values() {
		if record.Range(n).Contains(ip) || record.InOverlay(n, ip) {
			return denied("use address %s of network %s", address, n.GetMeta().GetName())
		}
	}
	return nil
}

// encryption rejects an update in which the caller claims another server's WireGuard public key.
// WireGuard identifies peers by public key, so the caller would otherwise take over that server's
// peer entry.
func (c checker) encryption(was, is, next *argonv1.Server) error {
	if key := is.GetEncryption().GetPublicKey(); key != was.GetEncryption().GetPublicKey() && key != "" {
		if !validKey(key) {
			return denied("use an invalid WireGuard key")
		}
		for id, other := range c.st.Servers.All() {
			if id != c.caller && other.GetEncryption().GetPublicKey() == key {
				return denied("use the WireGuard key of server %s", other.GetMeta().GetName())
			}
		}
	}
	next.Encryption = is.GetEncryption()
	return nil
}

// validKey reports whether key is the canonical base64 form of 32 bytes, so that equal keys are equal strings.
func validKey(key string) bool {
	raw, err := base64.StdEncoding.DecodeString(key)
	return err == nil && len(raw) == 32 && base64.StdEncoding.EncodeToString(raw) == key
}

// disks validates a server's report of its disks. The server may not change the disk settings that
// an operator has made.
func disks(was, is, next *argonv1.Server) error {
	if err := checkDiskCount(len(is.GetDisks())); err != nil {
		return err
	}
	for _, d := range is.GetDisks() {
		name := record.DiskName(d)
		if old := record.Disk(was, name); old != nil && (old.GetClass() != d.GetClass() || old.GetLeaving() != d.GetLeaving()) {
			return denied("change the class, or start or cancel the removal of disk %.64q", name)
		}
	}
	next.Disks = is.GetDisks()
	return nil
}

func checkDiskCount(n int) error {
	if n > maxDisks {
		return denied("report %d disks (limit %d)", n, maxDisks)
	}
	return nil
}

// capabilities validates the list of capabilities that a server reports. The list must be sorted
// and have no duplicates. It must also be short, because placement scans it. Unknown values are
// allowed, because a newer daemon may report them.
func capabilities(_, is, next *argonv1.Server) error {
	previous := argonv1.Capability_CAPABILITY_UNSPECIFIED
	for _, c := range is.GetCapabilities() {
		if c <= previous || c > maxCapability {
			return denied("report invalid, duplicate or unsorted capabilities")
		}
		previous = c
	}
	next.Capabilities = is.GetCapabilities()
	return nil
}
