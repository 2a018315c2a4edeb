package machines

import (
	"cmp"
	"context"
	"slices"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// SetMachine returns once the change is recorded. The machine's agent then applies the settings
// that can change while the machine is running.
func (s Service) SetMachine(ctx context.Context, req *argonv1.SetMachineRequest) (*argonv1.SetMachineResponse, error) {
	var later []string
	view, err := s.updateMachineTxn(ctx, req, func(st *catalog.State, txn *catalog.Txn, m *argonv1.Machine) (err error) {
		later, err = planUpdate(s.Env, st, txn, m, req)
		return err
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetMachineResponse{Machine: view, PendingRestart: later}, nil
}

// planUpdate applies the requested changes to m and returns those that take effect only at the next
// start.
func planUpdate(
	env *resource.Env, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, req *argonv1.SetMachineRequest,
) (later []string, err error) {
	old, name := st.Machines.Get(m.GetMeta().GetId()), m.GetMeta().GetName()
	if err := setSpec(name, m.GetSpec(), req.GetSpec(), req.GetUpdateMask()); err != nil {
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
	if err := setPorts(st, txn, m, req); err != nil {
		return nil, err
	}
	if err := setDevices(env, st, txn, m, req); err != nil {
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
	case !record.IsMachineVersion(version) || record.VersionRank(version) < record.VersionRank(record.OldestQEMU):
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

// setPorts publishes and unpublishes ports.
func setPorts(st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, req *argonv1.SetMachineRequest) error {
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
	if len(req.GetPublish()) == 0 {
		return nil
	}
	ports := append(slices.Clone(m.GetSpec().GetPorts()), req.GetPublish()...)
	if err := CheckPorts(name, ports); err != nil {
		return err
	}
	if err := CheckPortsFree(st, name, req.GetPublish()); err != nil {
		return err
	}
	m.Spec.Ports = ports
	if err := networks.CheckPortsRoutable(st, m); err != nil {
		return err
	}
	txn.Serialize(st.Revision) // Published ports must be unique.
	return nil
}

// setDevices changes disks, NICs and firmware. On a running machine, all devices except the boot
// device are hot-plugged or hot-unplugged.
func setDevices(env *resource.Env, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, req *argonv1.SetMachineRequest) error {
	old, name := st.Machines.Get(m.GetMeta().GetId()), m.GetMeta().GetName()
	stopped := req.GetBoot() != "" || updatesField(req, "firmware") || updatesField(req, "acceleration") ||
		updatesFieldTree(req, "model") || updatesFieldTree(req, "direct_boot") || updatesField(req, "system_uuid")
	drives := req.GetInsertCd()+req.GetInsertFloppy() != "" || req.GetEjectCd() || req.GetEjectFloppy()
	nics, err := applyNetworkRequest(st, m, old, req)
	if err != nil {
		return err
	}
	if !changesDisks(req) && !nics && !stopped && !drives {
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
	case record.Active(m) && stopped:
		return resource.Errorf(resource.ReasonRunning,
			"%s is running or starting: boot device, firmware, acceleration and hardware can only be changed while it is stopped",
			resource.Object{Kind: "machine", Name: name}).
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
	if updatesField(req, "firmware") || updatesFieldTree(req, "model") {
		if err := addStateVolumes(env, st, txn, m, st.Volumes.Get(m.GetSpec().GetVolumeIds()[0])); err != nil {
			return err
		}
	}
	if err := cmp.Or(setDrive(env, st, txn, m, cd, req.GetInsertCd(), req.GetEjectCd()),
		setDrive(env, st, txn, m, floppy, req.GetInsertFloppy(), req.GetEjectFloppy())); err != nil {
		return err
	}
	if err := setDisks(env, st, txn, m, req); err != nil {
		return err
	}
	if !nics {
		return nil
	}
	return setNetworks(st, m, old)
}

// setDisks detaches disks, attaches disks and selects the boot disk, in that order.
func setDisks(env *resource.Env, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, req *argonv1.SetMachineRequest) error {
	name := m.GetMeta().GetName()
	if runs := m.GetAssignment().GetServerId() != ""; runs && changesDisks(req) && !hardware.SupportsHotplug(m.GetSpec().GetModel()) {
		return resource.Errorf(resource.ReasonRunning, "%s is running, and its hardware does not support disk hot-plug",
			resource.Object{Kind: "machine", Name: name}).
			Suggest(resource.Remedy(resource.ActionStop, "machine", name))
	}
	for _, volume := range req.GetDetach() {
		v, ok := resource.ByName(&st.Volumes, volume)
		i := slices.Index(m.GetSpec().GetVolumeIds(), v.GetMeta().GetId())
		switch runs := m.GetAssignment().GetServerId() != ""; {
		case !ok || i < 0:
			return resource.Errorf(resource.ReasonUnsuitable, "%s: volume %s is not attached",
				resource.Object{Kind: "machine", Name: name}, volume).
				Suggest(resource.Remedy(resource.ActionShow, "machine", name))
		case slices.Contains(hardware.Stores(m.GetSpec()), v.GetMedium()):
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s: volume %s holds the machine's %s state and cannot be detached",
				resource.Object{Kind: "machine", Name: name}, volume, record.FormatEnum(v.GetMedium()))
		case runs && i == 0:
			return resource.Errorf(resource.ReasonRunning,
				"%s is running from boot volume %s, so that volume cannot be detached",
				resource.Object{Kind: "machine", Name: name}, volume).
				Suggest(resource.Remedy(resource.ActionStop, "machine", name))
		case runs && slices.Contains(m.GetRun().GetDetaching(), v.GetMeta().GetId()):
			continue
		case runs:
			m.Run.Detaching = append(m.GetRun().GetDetaching(), v.GetMeta().GetId())
		default:
			m.Spec.VolumeIds = slices.Delete(m.GetSpec().GetVolumeIds(), i, i+1)
		}
		if v.GetOwnerMachineId() == m.GetMeta().GetId() { // the volume is no longer removed with the machine
			v = proto.CloneOf(v)
			v.OwnerMachineId, v.Trust = "", argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED
			txn.Put(v)
		}
	}
	for _, volume := range req.GetAttach() {
		v, ok := resource.ByName(&st.Volumes, volume)
		if !ok {
			return resource.NotFound("volume", volume)
		}
		if i := slices.Index(m.GetRun().GetDetaching(), v.GetMeta().GetId()); i >= 0 && !slices.Contains(req.GetDetach(), volume) {
			m.Run.Detaching = slices.Delete(m.GetRun().GetDetaching(), i, i+1)
			continue
		}
		if slices.Contains(req.GetDetach(), volume) || slices.Contains(m.GetSpec().GetVolumeIds(), v.GetMeta().GetId()) {
			return resource.Invalidf("machine %s: volume %s is specified twice or is already attached", name, volume)
		}
		if err := volumes.CheckFree(st, v, "attach to machine "+name); err != nil {
			return err
		}
		if err := volumes.CheckImportComplete(v); err != nil {
			return err
		}
		if home, at := driver.Home(v), m.GetAssignment().GetServerId(); home != "" && at != "" && home != at {
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s runs on server %s, and volume %s is local to server %s: migrate the machine there first",
				resource.Object{Kind: "machine", Name: name}, resource.ServerName(st, at), volume, resource.ServerName(st, home))
		}
		if err := checkCephClient(st, m, v); err != nil {
			return err
		}
		v = proto.CloneOf(v)
		v.Trust = argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED
		txn.Put(v) // conflicts with a concurrent claim or removal
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, v.GetMeta().GetId())
	}
	if err := createDisks(env, st, txn, m, req.GetCreateDisks()); err != nil {
		return err
	}
	if volume := req.GetBoot(); volume != "" {
		v, _ := resource.ByName(&st.Volumes, volume)
		i := slices.Index(m.GetSpec().GetVolumeIds(), v.GetMeta().GetId())
		if i < 0 {
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s: volume %s is not attached: attach it with --attach %s",
				resource.Object{Kind: "machine", Name: name}, volume, volume)
		}
		m.Spec.VolumeIds = slices.Insert(slices.Delete(m.GetSpec().GetVolumeIds(), i, i+1), 0, v.GetMeta().GetId())
	}
	// A CD or floppy volume that this transaction creates is not in the catalog yet, so skip it.
	known := slices.DeleteFunc(slices.Clone(m.GetSpec().GetVolumeIds()), func(id string) bool { return !st.Volumes.Has(id) })
	n, places := len(onlyDisks(st, known))+len(req.GetCreateDisks()), hardware.MaxDisks(m.GetSpec().GetModel())
	switch {
	case n == 0:
		return resource.Errorf(resource.ReasonUnsuitable, "%s: cannot detach the last disk", resource.Object{Kind: "machine", Name: name})
	case n > places:
		return resource.Invalidf("machine %s: too many disks: %d (limit %d)", name, n, places)
	}
	return nil
}

// changesDisks reports whether req adds or removes disks.
func changesDisks(req *argonv1.SetMachineRequest) bool {
	return len(req.GetAttach())+len(req.GetDetach())+len(req.GetCreateDisks()) > 0
}

// createDisks adds new, empty volumes to txn and attaches them to m. The machine does not own these
// volumes, so they are kept when it is removed.
func createDisks(env *resource.Env, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, disks []*argonv1.NewDisk) error {
	if limit := hardware.MaxDisks(m.GetSpec().GetModel()); len(disks) > limit {
		return resource.Invalidf("machine %s: too many new disks: %d (limit %d)", m.GetMeta().GetName(), len(disks), limit)
	}
	for i, d := range disks {
		if err := resource.CheckName("volume", d.GetName()); err != nil {
			return err
		}
		if slices.ContainsFunc(disks[:i], func(other *argonv1.NewDisk) bool { return other.GetName() == d.GetName() }) {
			return resource.Invalidf("machine %s: duplicate new disk %s", m.GetMeta().GetName(), d.GetName())
		}
		v, err := volumes.PlanCreate(env, st, txn, volumes.CreateOptions{
			Name: d.GetName(), Size: d.GetSizeBytes(), Storage: d.GetStorage(), Untrusted: true,
		})
		if err != nil {
			return err
		}
		if err := checkCephClient(st, m, v); err != nil {
			return err
		}
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, v.GetMeta().GetId())
	}
	return nil
}

// checkCephClient returns an error if the server of a running machine lacks the Ceph client for a new disk.
func checkCephClient(st *catalog.State, m *argonv1.Machine, v *argonv1.Volume) error {
	if at := m.GetAssignment().GetServerId(); at != "" {
		if err := driver.CheckClient(st, v, at); err != nil {
			return resource.Errorf(resource.ReasonUnsuitable, "%s: %w", resource.Object{Kind: "machine", Name: m.GetMeta().GetName()}, err)
		}
	}
	return nil
}
