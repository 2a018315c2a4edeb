package machines

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// This file holds the rules of machines that are system containers (docs/decisions/0125).

// kindOf returns the kind of workload that a machine with this spec is.
func kindOf(s *argonv1.MachineSpec) argonv1.WorkloadKind {
	if record.IsSystemContainer(s) {
		return record.KindContainer
	}
	return record.KindVM
}

// needHypervisor lists the fields of a spec that a system container cannot have.
var needHypervisor = []string{
	"acceleration", "firmware", "cloud_init", "checkpoint_interval", "max_cpus", "max_memory_bytes", "boot_url", "direct_boot",
	"cpuset", "huge_page_bytes", "device_pools", "system_uuid", "cd", "floppy", "machine_version", "new_disks", "detach",
	"limits.disk_iops", "limits.disk_bytes_per_second",
}

// checkSystemSpec refuses the settings that a system container would ignore.
func checkSystemSpec(name string, s *argonv1.MachineSpec) error {
	is, c := resource.Object{Kind: catalog.KindMachine, Name: name}, s.GetContainer()
	if !c.GetSystem() {
		return nil
	}
	for _, field := range needHypervisor {
		if !schema.EqualAt(s, &argonv1.MachineSpec{}, field) {
			return resource.Invalidf("%s: %s applies only to virtual machines, not to a system container", is, field)
		}
	}
	supported := &argonv1.Container{
		System: true, OwnNetworkConfig: c.GetOwnNetworkConfig(), Command: c.GetCommand(), Environment: c.GetEnvironment(),
		Mounts: c.GetMounts(), PidsLimit: c.GetPidsLimit(),
	}
	switch model := s.GetModel(); {
	case model != nil && !proto.Equal(model, &argonv1.Model{Architecture: model.GetArchitecture()}):
		return resource.Invalidf("%s: a system container has no virtual hardware", is)
	case !proto.Equal(c, supported):
		return resource.Invalidf("%s: a system container supports only command, environment, pidsLimit and ownNetworkConfig", is)
	case len(s.GetShares()) > 0: // A container with shares has the host's user IDs, and must not have CAP_SYS_ADMIN.
		return resource.Invalidf("%s: a system container cannot mount shares: use a virtual machine or an app", is)
	case s.GetOnFailure() == argonv1.FailoverPolicy_FAILOVER_POLICY_RESUME || record.FaultTolerant(s):
		return resource.Invalidf("%s: a container cannot resume from a checkpoint or a standby: use the policy restart or stay", is)
	case slices.ContainsFunc(s.GetNetworks(), func(n *argonv1.NetworkInterface) bool { return cmp.Or(n.GetNetworkId(), "user") == "user" }):
		return resource.Invalidf("%s: a system container has no user-mode networking: choose a network with --network", is)
	}
	return CheckEnvironment(is, c)
}

// checkRootDisk returns an error unless a new machine's image suits its kind.
func checkRootDisk(st *catalog.State, m *catalogv1.Machine) error {
	s, is := m.GetSpec(), subject(m)
	switch isRoot := volumes.IsRootDisk(st, s.GetImage()); {
	case !record.IsSystemContainer(s) && isRoot:
		return resource.Errorf(resource.ReasonUnsuitable, "%s: image %s has no kernel: use it with --container", is, s.GetImage())
	case !record.IsSystemContainer(s):
	case !isRoot && catalog.Named(&st.Images, s.GetImage()) != nil:
		return resource.Errorf(resource.ReasonUnsuitable, "%s: a system container needs an image with the format root-disk", is)
	case len(s.GetVolumeIds()) > 1 || len(s.GetVolumeIds()) == 1 && s.GetImage() != "":
		return resource.Invalidf("%s: a system container has one root volume, and its other volumes need mount paths", is)
	}
	return nil
}

// admitVolume updates the trust of a volume that is being attached. A virtual machine can write any block, while a
// system container needs a volume that its server may mount.
func admitVolume(m *catalogv1.Machine, v *catalogv1.Volume) error {
	switch {
	case !record.IsContainer(m):
		v.Trust = argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED
	case record.Trusted(v):
		v.Trust = argonv1.VolumeTrust_VOLUME_TRUST_TRUSTED // Otherwise a volume with an owner counts as untrusted.
	default:
		return resource.Errorf(resource.ReasonUnsuitable, "%s: %w", subject(m), record.UntrustedError(v)).
			Suggest(resource.Remedy(resource.ActionTrust, "volume", v.GetMeta().GetName()))
	}
	return nil
}

// rejectSystemContainer returns an error if an operation that needs a hypervisor is applied to a system container.
func rejectSystemContainer(m *catalogv1.Machine, operation string) error {
	if !record.IsSystemContainer(m.GetSpec()) {
		return nil
	}
	return resource.Errorf(resource.ReasonUnsuitable, "%s is a system container, which does not support %s", subject(m), operation)
}

func kindChangeError(is resource.Object) error {
	return resource.Errorf(resource.ReasonUnsuitable,
		"%s cannot change between a virtual machine and a system container: create another machine", is)
}
