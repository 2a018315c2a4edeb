package machines

import (
	"cmp"
	"context"
	"slices"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// SetMachine returns once the change is recorded. The machine's agent then applies the settings
// that can change while the machine is running.
func (s Service) SetMachine(ctx context.Context, req *argonv1.SetMachineRequest) (*argonv1.SetMachineResponse, error) {
	var later []string
	view, err := s.updateMachineTxn(ctx, req, func(st *catalog.State, txn *catalog.Txn, m *argonv1.Machine) (err error) {
		later, err = PlanUpdate(s.Env, st, txn, m, req)
		return err
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetMachineResponse{Machine: view, PendingRestart: later}, nil
}

// PlanUpdate applies the requested changes to m and returns the settings that take effect only at the next start.
func PlanUpdate(
	env *resource.Env, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, req *argonv1.SetMachineRequest,
) (later []string, err error) {
	old, name := st.Machines.Get(m.GetMeta().GetId()), m.GetMeta().GetName()
	req = proto.CloneOf(req) // The steps modify it, and a conflict repeats them.
	if err := setSpec(m.GetSpec(), req); err != nil {
		return nil, err
	}
	if err := editPorts(m, req); err != nil {
		return nil, err
	}
	if err := checkSpec(name, m.GetSpec()); err != nil {
		return nil, err
	}
	if !proto.Equal(old.GetSpec().GetContainer(), m.GetSpec().GetContainer()) {
		if err := setMachineApp(st, txn, old, m); err != nil {
			return nil, err
		}
	}
	if m.GetRun().GetResume() != nil &&
		(old.GetSpec().GetCpus() != m.GetSpec().GetCpus() ||
			old.GetSpec().GetMemoryBytes() != m.GetSpec().GetMemoryBytes()) {
		return nil, resource.Errorf(resource.ReasonSuspended,
			"%s: cannot change vCPUs or memory before it resumes from saved memory: resume it first",
			resource.Object{Kind: "machine", Name: name})
	}
	if err := setDevices(env, st, txn, m, req); err != nil {
		return nil, err
	}
	if err := claimPorts(st, txn, old, m); err != nil {
		return nil, err
	}
	if err := cmp.Or(planPlatformChange(st, txn, old, m),
		checkPlatform(m, req.GetInsertFloppy() != "" || placement.HasFloppy(st, m))); err != nil {
		return nil, err
	}
	if err := planShares(st, txn, old, m); err != nil {
		return nil, err
	}
	if err := volumes.SetMachineReplicas(st, txn, m, req); err != nil {
		return nil, err
	}
	if err := resource.SetLabels("machine", m.GetMeta(), req.GetLabels(), req.GetRemoveLabels()); err != nil {
		return nil, err
	}
	resource.SetProtection(m.GetMeta(), req.DeletionProtection)
	if req.MachineVersion != nil {
		if err := setMachineVersion(st, m, req.GetMachineVersion()); err != nil {
			return nil, err
		}
	}
	if to := req.GetNewName(); to != "" && to != name {
		if err := resource.CheckRenamable(st, catalog.KindMachine, m.GetMeta()); err != nil {
			return nil, err
		}
		if err := resource.CheckName("machine", to); err != nil {
			return nil, err
		}
		if err := checkNameFree(st, to); err != nil {
			return nil, err
		}
		m.Meta.Name = to
	}
	if err := cmp.Or(checkBoot(st, m), checkResize(st, old, m), checkSchedulingChange(env.Ledgers, st, old, m)); err != nil {
		return nil, err
	}
	later = apiview.PendingRestart(old, m)
	if !record.ToRun(m) || len(later) == 0 {
		return later, nil
	}
	return later, checkPlaceable(env.Ledgers.Of(st), m)
}

// setMachineVersion pins a machine to a version of its machine type, or unpins it if the version is "".
func setMachineVersion(st *catalog.State, m *argonv1.Machine, version string) error {
	about := resource.Object{Kind: "machine", Name: m.GetMeta().GetName()}
	switch {
	case !hardware.IsQEMUPC(m.GetSpec().GetModel()):
		return resource.Errorf(resource.ReasonUnsuitable, "%s: only x86-64 machines in QEMU have a machine version", about)
	case version == "":
	case !record.IsSupportedVersion(version):
		return resource.Invalidf("%s: invalid machine version %.20q (want %s or later)", about, version, record.OldestQEMU)
	case !record.CanPin(version, "", st.Servers.Values()):
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: no server's QEMU has machine version %s: choose an older one", about, version)
	}
	m.MachineVersion = version
	return nil
}

// checkResize returns an error if a running machine would grow beyond the free capacity of its
// server, or would grow while it is migrating.
func checkResize(st *catalog.State, old, m *argonv1.Machine) error {
	at, about := m.GetAssignment().GetServerId(), resource.Object{Kind: "machine", Name: m.GetMeta().GetName()}
	hadCPUs, hadMemory := record.Resized(old)
	cpus, memory := record.Resized(m)
	if at == "" || m.GetAssignment().GetActiveHardware() == nil || cpus <= hadCPUs && memory <= hadMemory {
		return nil
	}
	if m.GetAssignment().GetMigration() != nil {
		return resource.Errorf(resource.ReasonBusy, "%s is being migrated: wait for the migration to finish", about)
	}
	if free := placement.FreeFor(st, at, placement.NeedOf(m)); cpus > hadCPUs+free.GetCpus() || memory > hadMemory+free.GetMemoryBytes() {
		return resource.Errorf(resource.ReasonNoCapacity, "%s: server %s has only %d CPUs and %s of memory free: migrate the machine first",
			about, resource.ServerName(st, at), free.GetCpus(), humanize.IBytes(free.GetMemoryBytes()))
	}
	return nil
}

// editPorts publishes and unpublishes ports.
func editPorts(m *argonv1.Machine, req *argonv1.SetMachineRequest) error {
	name := m.GetMeta().GetName()
	closed := map[bool][]uint32{false: req.GetUnpublish(), true: req.GetUnpublishUdp()}
	for _, udp := range []bool{false, true} {
		for _, port := range closed[udp] {
			kept := slices.DeleteFunc(slices.Clone(m.GetSpec().GetPorts()), func(p *argonv1.PublishedPort) bool {
				return p.GetClusterPort() == port && p.GetUdp() == udp
			})
			if len(kept) == len(m.GetSpec().GetPorts()) {
				return resource.Errorf(resource.ReasonUnsuitable, "%s: port %s is not published",
					resource.Object{Kind: "machine", Name: name}, record.FormatPort(port, udp)).
					Suggest(resource.Remedy(resource.ActionShow, "machine", name))
			}
			m.Spec.Ports = kept
		}
	}
	m.Spec.Ports = append(m.Spec.Ports, req.GetPublish()...)
	return nil
}

// claimPorts checks the ports that m publishes and old does not. old may be nil. The NICs must be complete.
func claimPorts(st *catalog.State, txn *catalog.Txn, old, m *argonv1.Machine) error {
	added := slices.DeleteFunc(slices.Clone(m.GetSpec().GetPorts()), func(p *argonv1.PublishedPort) bool {
		return slices.ContainsFunc(old.GetSpec().GetPorts(), func(had *argonv1.PublishedPort) bool { return proto.Equal(p, had) })
	})
	if len(added) == 0 {
		return nil
	}
	txn.Serialize(st.Revision) // Ports can overlap without being equal, so no claim protects them.
	return cmp.Or(CheckPortsFree(st, m.GetMeta().GetName(), added), networks.CheckPortsRoutable(st, m))
}

// setDevices changes disks, NICs and firmware. On a running machine, all devices except the boot
// device are hot-plugged or hot-unplugged.
func setDevices(env *resource.Env, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, req *argonv1.SetMachineRequest) error {
	old, name := st.Machines.Get(m.GetMeta().GetId()), m.GetMeta().GetName()
	order, err := expandDiskList(st, old, req)
	if err != nil {
		return err
	}
	needsStop := changeThatNeedsStop(old, m, req)
	drives := req.GetInsertCd()+req.GetInsertFloppy() != "" || req.GetEjectCd() || req.GetEjectFloppy()
	nics, err := applyNetworkRequest(st, m, old, req)
	if err != nil {
		return err
	}
	if !changesDisks(req) && !nics && needsStop == "" && !drives {
		return nil
	}
	if err := resource.CheckFenced(st, old, "change the devices of machine "+name); err != nil {
		return err
	}
	if len(m.GetSpec().GetContainer().GetMounts()) > 0 && (len(req.GetDetach()) > 0 || req.GetBoot() != "") {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: the app's volume mounts cannot be changed after creation: create another machine with the same volumes",
			resource.Object{Kind: "machine", Name: name})
	}
	switch runs := m.GetAssignment().GetServerId() != ""; {
	case record.KeepsMemory(m):
		return resource.Errorf(resource.ReasonSuspended,
			"%s is suspended or resuming from saved memory, so its devices cannot change: resume it first",
			resource.Object{Kind: "machine", Name: name})
	case record.Active(m) && needsStop != "":
		return resource.Errorf(resource.ReasonRunning,
			"%s is running or starting: %s can only be changed while it is stopped",
			resource.Object{Kind: "machine", Name: name}, needsStop).
			Suggest(resource.Remedy(resource.ActionStop, "machine", name))
	case runs && !record.ToRun(m):
		return resource.Errorf(resource.ReasonBusy, "%s is stopping: wait until it has stopped",
			resource.Object{Kind: "machine", Name: name})
	case m.GetAssignment().GetMigration() != nil || m.GetAssignment().GetMove() != nil:
		return resource.Errorf(resource.ReasonBusy, "%s is being migrated or restarted: wait until it is running again",
			resource.Object{Kind: "machine", Name: name})
	case runs && !acceptsDevices(m, nics, drives || changesDisks(req)):
		return resource.Errorf(resource.ReasonRunning,
			"%s is running, and its hardware does not support hot-plugging this device",
			resource.Object{Kind: "machine", Name: name}).
			Suggest(resource.Remedy(resource.ActionStop, "machine", name))
	case runs: // record the active hardware now, in case the agent has not recorded it yet
		m.Assignment.ActiveHardware = record.EffectiveHardware(old)
	}
	if needsStop != "" {
		if err := addStateVolumes(env, st, txn, m, st.Volumes.Get(m.GetSpec().GetVolumeIds()[0])); err != nil {
			return err
		}
	}
	if err := setDrive(env, st, txn, m, cd, req.GetInsertCd(), req.GetEjectCd()); err != nil {
		return err
	}
	if err := setDrive(env, st, txn, m, floppy, req.GetInsertFloppy(), req.GetEjectFloppy()); err != nil {
		return err
	}
	if err := setDisks(env, st, txn, m, req); err != nil {
		return err
	}
	orderDisks(m, order)
	if !nics {
		return nil
	}
	return setNetworks(st, m, old)
}

// changeThatNeedsStop names a change that a running machine cannot follow, or returns "".
func changeThatNeedsStop(old, m *argonv1.Machine, req *argonv1.SetMachineRequest) string {
	for _, f := range schema.Fields(m, schema.NeedsStop) {
		if !f.Equal(old, m) {
			return f.Path
		}
	}
	if req.GetBoot() != "" {
		return "the boot disk and the order of disks"
	}
	return ""
}
