package rpc

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/volume"
)

// The limits of what can be asked for.
const (
	mib = 1 << 20

	defaultReplicas = 2
	maxReplicas     = 3

	maxDisks = hypervisor.MaxDisks
	maxPorts = 64

	maxZone = 63
)

var goodName = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

// checkName: names become host names and paths.
func checkName(kind, name string) error {
	if goodName.MatchString(name) {
		return nil
	}
	return invalid("%s name %q: use 1 to 63 of a-z, 0-9 and '-', with no '-' at either end", kind, name)
}

func checkZone(zone string) error {
	if len(zone) > maxZone || strings.ContainsFunc(zone, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return invalid("zone %q: use at most %d printable ASCII characters without spaces", zone, maxZone)
	}
	return nil
}

// wholeMiB rounds bytes up: volumes are made of whole MiB.
func wholeMiB(bytes uint64) uint64 { return (bytes + mib - 1) / mib * mib }

// checkVolumeSize also fills in the size of what the volume is made from,
// rounded up.
func checkVolumeSize(name string, size uint64, from origin) (uint64, error) {
	smallest := wholeMiB(from.size)
	if size == 0 {
		size = smallest
	}
	if size < smallest {
		return 0, invalid("volume %s: %s is less than %s needs: give at least %s",
			name, humanize.IBytes(size), from.what, humanize.IBytes(smallest))
	}
	switch {
	case size == 0:
		return 0, invalid("volume %s: give a size, or an image or a snapshot to take it from", name)
	case size%mib != 0:
		return 0, invalid("volume %s: a size of %d bytes is not a multiple of 1 MiB", name, size)
	case size > volume.MaxSize:
		return 0, invalid("volume %s: %s is more than a volume can have, %s", name, humanize.IBytes(size), humanize.IBytes(volume.MaxSize))
	}
	return size, nil
}

func checkReplicas(name string, n uint32) (uint32, error) {
	if n == 0 {
		return defaultReplicas, nil
	}
	if n > maxReplicas {
		return 0, invalid("volume %s: %d replicas: give 1, 2 or 3", name, n)
	}
	return n, nil
}

// checkMachine checks what concerns only the machine itself, and fills in what
// was left open.
func checkMachine(req *argonv1.CreateMachineRequest) error {
	name := req.GetName()
	if err := checkName("machine", name); err != nil {
		return err
	}
	completeSpec(specOf(req))
	if err := checkSpec(name, req.GetSpec()); err != nil {
		return err
	}
	volumes := req.GetSpec().GetVolumeIds()
	installs := req.GetCd() != "" || req.GetFloppy() != "" || hardware.BootsFromNetwork(req.GetSpec().GetModel(), 0)
	own := req.GetImage() != "" || installs && len(volumes) == 0
	disks, places := len(volumes), hardware.Places(req.GetSpec().GetModel())
	if own {
		disks++
	}
	switch {
	case disks > places:
		return invalid("machine %s: %d disks: at most %d", name, disks, places)
	case !own && len(volumes) == 0:
		return invalid("machine %s: give an image to make its disk from, or a volume, or a CD to install from", name)
	case own && req.GetImage() == "" && req.GetDiskBytes() == 0:
		return invalid("machine %s: say how large its empty disk is to be, with --disk", name)
	case !own && (req.GetDiskBytes() != 0 || req.GetReplicas() != 0 && req.GetReplicas() != defaultReplicas):
		return invalid("machine %s: the size and the replicas of a disk go with an image; volumes have theirs", name)
	}
	for i, v := range volumes {
		if slices.Contains(volumes[:i], v) {
			return invalid("machine %s: volume %s is given twice", name, v)
		}
	}
	return nil
}

func checkPorts(machine string, ports []*argonv1.PublishedPort) error {
	if len(ports) > maxPorts {
		return invalid("machine %s: %d published ports: at most %d", machine, len(ports), maxPorts)
	}
	seen := map[string]bool{}
	for _, p := range ports {
		for _, n := range []uint32{p.GetClusterPort(), p.GetGuestPort()} {
			if n < 1 || n > 65535 {
				return invalid("machine %s: port %d: use 1 to 65535", machine, n)
			}
		}
		port := record.PortWord(p.GetClusterPort(), p.GetUdp())
		if seen[port] {
			return invalid("machine %s: port %s is published twice", machine, port)
		}
		seen[port] = true
	}
	return nil
}

// freePorts refuses ports that another machine or Argon itself uses: they are
// the same on every server.
func freePorts(st *catalog.State, machine string, ports []*argonv1.PublishedPort) error {
	is := resource{"machine", machine}
	for _, p := range ports {
		word := record.PortWord(p.GetClusterPort(), p.GetUdp())
		for _, s := range sorted(&st.Servers) {
			if what := ownPort(s, p); what != "" {
				return failure(reasonInUse, "%s: port %s is the one of server %s for %s: publish another", is, word, s.GetMeta().GetName(), what)
			}
		}
		for m := range st.MachinesAt(p.GetClusterPort()) {
			same := func(other *argonv1.PublishedPort) bool {
				return other.GetClusterPort() == p.GetClusterPort() && other.GetUdp() == p.GetUdp()
			}
			if cmp.Or(m.GetInstanceOf().GetApp(), m.GetMeta().GetName()) != machine && slices.ContainsFunc(m.GetSpec().GetPorts(), same) { // its own are checked as a whole
				return failure(reasonInUse, "%s: port %s is published by %s already: choose another", is, word, owner(m))
			}
		}
	}
	return nil
}

// ownPort is what a server itself has a port for; empty: nothing.
func ownPort(s *argonv1.Server, p *argonv1.PublishedPort) string {
	if p.GetUdp() {
		if port := p.GetClusterPort(); port >= layout.Port && port <= layout.InnerPort {
			return "networks"
		}
		return ""
	}
	switch p.GetClusterPort() {
	case s.GetApiPort():
		return "API"
	case s.GetDataPort():
		return "volume data"
	case s.GetPeerPort():
		return "etcd peers"
	case s.GetEtcdPort():
		return "etcd clients"
	case etcd.AppPeerPort, etcd.AppPort:
		return "programs' keys"
	case bus.Port:
		return "programs' messages"
	}
	return ""
}

// freeVolume refuses a volume that something uses or that is going away.
func freeVolume(st *catalog.State, v *argonv1.Volume, what string) error {
	name := v.GetMeta().GetName()
	if v.GetRemoving() {
		return failure(reasonBeingRemoved, "%s: %s is being removed", what, resource{"volume", name})
	}
	if m := userOf(st, v); m != nil {
		other := m.GetMeta().GetName()
		if record.IsContainer(m) {
			return failure(reasonInUse, "%s: %s is one of %s: remove that first, or update it without the volume", what, resource{"volume", name}, owner(m))
		}
		if slices.Contains(m.GetRun().GetDetaching(), v.GetMeta().GetId()) {
			return failure(reasonInUse, "%s: %s is to be let go of by the guest of machine %s: `argon machine show %s` says when it has", what, resource{"volume", name}, other, other)
		}
		return failure(reasonInUse, "%s: %s is a disk of machine %s: `argon machine set %s --detach %s` sets it free, or `argon machine rm %s --keep-volumes`", what, resource{"volume", name}, other, other, name, other)
	}
	return ownVolume(st, v, what)
}

// ownVolume refuses one that the cluster keeps for itself.
func ownVolume(st *catalog.State, v *argonv1.Volume, what string) error {
	if id := v.GetCheckpointId(); id != "" {
		return failure(reasonInUse, "%s: %s holds the memory of checkpoint %s, and goes with it", what, resource{"volume", v.GetMeta().GetName()}, cmp.Or(st.Checkpoints.Get(id).GetMeta().GetName(), id))
	}
	return nil
}

// unusedVolume also refuses one that somebody has connected.
func unusedVolume(st *catalog.State, v *argonv1.Volume, what string) error {
	if err := freeVolume(st, v, what); err != nil {
		return err
	}
	if connected(st, v) {
		return failure(reasonInUse, "%s: %s is in use by `argon volume connect`, an export or an import on server %s: end that first", what, resource{"volume", v.GetMeta().GetName()}, serverName(st, v.GetAttachment().GetServerId()))
	}
	return nil
}

// idleVolume refuses one whose content somebody may be using: a machine that
// runs or is about to, or a connection.
func idleVolume(st *catalog.State, v *argonv1.Volume, what string) error {
	if m := userOf(st, v); m != nil && (record.Active(m) || record.ToSuspend(m)) {
		return failure(reasonRunning, "%s: %s runs on volume %s, is about to, or is suspended: stop it first", what, resource{"machine", m.GetMeta().GetName()}, v.GetMeta().GetName())
	}
	if connected(st, v) {
		return failure(reasonInUse, "%s: %s is in use by `argon volume connect`, an export or an import on server %s: end that first", what, resource{"volume", v.GetMeta().GetName()}, serverName(st, v.GetAttachment().GetServerId()))
	}
	return nil
}

// userOf is the machine that has the volume as a disk.
func userOf(st *catalog.State, v *argonv1.Volume) *argonv1.Machine {
	for m := range st.MachinesOf(v.GetMeta().GetId()) {
		return m
	}
	return nil
}

// owner names a machine, or the program that a copy is of, in an error.
func owner(m *argonv1.Machine) string {
	if c := m.GetInstanceOf(); c != nil {
		return "program " + c.GetApp()
	}
	return "machine " + m.GetMeta().GetName()
}

// byName finds a record in a snapshot.
func byName[R comparable](records *catalog.Records[R], name string) (R, bool) {
	var none R
	r := catalog.Named(records, name)
	return r, r != none
}
