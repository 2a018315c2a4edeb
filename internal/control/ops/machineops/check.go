package machineops

import (
	"cmp"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/volumeops"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// checkMachine checks what concerns only the machine itself, and fills in what
// was left open.
func checkMachine(req *argonv1.CreateMachineRequest) error {
	name := req.GetName()
	if err := ops.CheckName("machine", name); err != nil {
		return err
	}
	CompleteSpec(specOf(req))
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
		return ops.Invalidf("machine %s: %d disks: at most %d", name, disks, places)
	case !own && len(volumes) == 0:
		return ops.Invalidf("machine %s: give an image to make its disk from, or a volume, or a CD to install from", name)
	case own && req.GetImage() == "" && req.GetDiskBytes() == 0:
		return ops.Invalidf("machine %s: say how large its empty disk is to be, with --disk", name)
	case !own && (req.GetDiskBytes() != 0 || req.GetReplicas() != 0 && req.GetReplicas() != ops.DefaultReplicas):
		return ops.Invalidf("machine %s: the size and the replicas of a disk go with an image; volumes have theirs", name)
	}
	for i, v := range volumes {
		if slices.Contains(volumes[:i], v) {
			return ops.Invalidf("machine %s: volume %s is given twice", name, v)
		}
	}
	return nil
}

func CheckPorts(machine string, ports []*argonv1.PublishedPort) error {
	if len(ports) > ops.MaxPorts {
		return ops.Invalidf("machine %s: %d published ports: at most %d", machine, len(ports), ops.MaxPorts)
	}
	seen := map[string]bool{}
	for _, p := range ports {
		for _, n := range []uint32{p.GetClusterPort(), p.GetGuestPort()} {
			if n < 1 || n > 65535 {
				return ops.Invalidf("machine %s: port %d: use 1 to 65535", machine, n)
			}
		}
		port := record.PortWord(p.GetClusterPort(), p.GetUdp())
		if seen[port] {
			return ops.Invalidf("machine %s: port %s is published twice", machine, port)
		}
		seen[port] = true
	}
	return nil
}

// CheckPortsFree refuses ports that another machine or Argon itself uses: they are
// the same on every server.
func CheckPortsFree(st *catalog.State, machine string, ports []*argonv1.PublishedPort) error {
	is := ops.Resource{Kind: "machine", Name: machine}
	for _, p := range ports {
		word := record.PortWord(p.GetClusterPort(), p.GetUdp())
		for _, s := range ops.SortedRecords(&st.Servers) {
			if what := ownPort(s, p); what != "" {
				return ops.Errorf(ops.ReasonInUse, "%s: port %s is the one of server %s for %s: publish another", is, word, s.GetMeta().GetName(), what)
			}
		}
		for m := range st.MachinesAt(p.GetClusterPort()) {
			same := func(other *argonv1.PublishedPort) bool {
				return other.GetClusterPort() == p.GetClusterPort() && other.GetUdp() == p.GetUdp()
			}
			if cmp.Or(m.GetInstanceOf().GetApp(), m.GetMeta().GetName()) != machine && slices.ContainsFunc(m.GetSpec().GetPorts(), same) { // its own are checked as a whole
				return ops.Errorf(ops.ReasonInUse, "%s: port %s is published by %s already: choose another", is, word, volumeops.DescribeOwner(m))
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
