package apiview

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Machine returns the public form of a machine or an instance.
func Machine(st *catalog.State, m *catalogv1.Machine) *argonv1.Machine {
	out := resource.Present(st, &argonv1.Machine{Status: machineStatus(st, m)}, m, MachineSpec(st, m))
	out.Meta.Revision = max(m.GetMeta().GetRevision(), OwnDisk(st, m).GetMeta().GetRevision()) // See Write.CheckRevision.
	pending, failure := machineProgress(st, m, out.GetStatus())
	schema.SetConditions(out, pending, failure)
	return out
}

// machineProgress returns the arguments of schema.SetConditions. A change that needs a restart does not count.
func machineProgress(st *catalog.State, m *catalogv1.Machine, s *argonv1.MachineStatus) (pending, failure string) {
	state := strings.TrimSuffix(record.FormatEnum(s.GetState())+": "+s.GetReason(), ": ")
	switch {
	case !record.ToRun(m) && !record.Active(m):
		return "", ""
	case !record.ToRun(m):
		return "stopping", ""
	case s.GetState() == argonv1.MachineState_MACHINE_STATE_FAILED && s.GetEpoch() >= s.GetAssignedEpoch():
		return "", cmp.Or(s.GetReason(), state)
	case !record.Started(m) || m.GetRun().GetPaused() != record.PausedByRequest(m):
		return cmp.Or(state, "starting"), ""
	case !placement.Alive(st, s.GetServerId()):
		return "server " + s.GetServerName() + " is down", ""
	case record.Leaving(m.GetAssignment()) || s.GetMigration() != nil:
		return "migrating or restarting", ""
	case s.GetUnhealthy():
		return "unhealthy", ""
	case s.GetProtection().GetReason() != "" && record.Running(m) && len(s.GetPendingHotplug()) == 0:
		return "not protected: " + s.GetProtection().GetReason(), ""
	}
	return strings.Join(s.GetPendingHotplug(), "; "), ""
}

// MachineSpec returns a copy of a machine's spec as clients write it, with IDs in its references.
func MachineSpec(st *catalog.State, m *catalogv1.Machine) *argonv1.MachineSpec {
	s := cmp.Or(proto.CloneOf(m.GetSpec()), &argonv1.MachineSpec{})
	if record.IsInstance(m) {
		return s
	}
	s.CloudInit, s.VolumeIds, s.Stopped, s.MachineVersion = nil, nil, !record.ToRun(m), m.GetMachineVersion()
	own := OwnDisk(st, m)
	if own != nil {
		s.DiskBytes, s.Replicas, s.Storage = desiredSize(own), driver.ReplicasOf(own), storageOf(own)
	}
	for i, id := range record.DesiredDisks(m) {
		v, mounts := st.Volumes.Get(id), s.GetContainer().GetMounts()
		switch {
		case i == 0 && v == own && imageOf(st, v) != "":
			s.Image = imageOf(st, v)
		case i > 0 && i <= len(mounts):
			s.Volumes = append(s.Volumes, schema.Pick(&argonv1.AppVolume{
				Name: v.GetMeta().GetName(), SizeBytes: desiredSize(v), Replicas: driver.ReplicasOf(v), Local: driver.Of(v).Local,
			}, mounts[i-1]))
		case i == 0 || v.GetMedium() == argonv1.Medium_MEDIUM_UNSPECIFIED: // A machine may boot from a CD's volume.
			s.VolumeIds = append(s.VolumeIds, id)
		}
		switch v.GetMedium() {
		case argonv1.Medium_MEDIUM_CD:
			s.Cd = imageOf(st, v)
		case argonv1.Medium_MEDIUM_FLOPPY:
			s.Floppy = imageOf(st, v)
		}
	}
	return s
}

// OwnDisk returns the boot disk that was created with a machine, or nil. A clone or an import owns several disks. Of
// those, it is the one with the machine's name, so that reordering them does not change the result, or else the first.
func OwnDisk(st *catalog.State, m *catalogv1.Machine) (own *catalogv1.Volume) {
	for _, id := range m.GetSpec().GetVolumeIds() {
		v := st.Volumes.Get(id)
		isOwn := v.GetOwnerMachineId() == m.GetMeta().GetId() && v.GetMedium() == argonv1.Medium_MEDIUM_UNSPECIFIED
		if isOwn && (own == nil || v.GetMeta().GetName() == m.GetMeta().GetName()) {
			own = v
		}
	}
	return own
}

func machineStatus(st *catalog.State, m *catalogv1.Machine) *argonv1.MachineStatus {
	at := m.GetAssignment().GetServerId()
	s := schema.Pick(&argonv1.MachineStatus{
		AssignedServerId: at, AssignedEpoch: m.GetAssignment().GetEpoch(), SystemUuid: record.SystemUUID(m),
		PendingRestart: PendingRestart(m, m), ClosedPorts: closedPorts(st, m), PendingHotplug: pendingHotplug(st, m),
		ServerLost: m.GetStatus().GetBeforeLoss() != nil, AwaitsImage: appplan.AwaitsImage(m),
		Hints: resource.Actionable(statusReason(st, m)),
	}, m, m.GetRun(), m.GetAssignment(), m.GetStatus())
	s.ServerId, s.Epoch = m.GetStatus().GetServerId(), m.GetStatus().GetEpoch() // The assignment has these names too.
	s.Reason = cmp.Or(quarantine.Reason(st, catalog.KindMachine, m), s.GetReason())
	if s.GetState() == argonv1.MachineState_MACHINE_STATE_STOPPED && !record.ToRun(m) && !record.Stopped(m) {
		// A client that waits for "stopped" must not continue before the machine has released its server.
		s.State = argonv1.MachineState_MACHINE_STATE_STOPPING
	}
	if c := m.GetSpec().GetCloudInit(); c != nil {
		s.CloudInit = &argonv1.CloudInit{Revision: c.GetRevision(), User: c.GetUser(), SshKeys: c.GetSshKeys()}
	}
	if at != "" {
		s.ServerName = resource.ServerName(st, at)
	}
	if target := m.GetFailoverTarget().GetServerId(); target != "" {
		s.FailoverTarget, s.FailoverReady = resource.ServerName(st, target), placement.Alive(st, target) && st.IsPrepared(m)
	}
	s.Protection = protectionOf(st, m)
	for _, w := range st.Usage.Get(at).GetWorkloads() {
		if w.GetMachineId() == m.GetMeta().GetId() && record.Running(m) {
			s.CpuPercent = proto.Uint32(w.GetCpuPercent())
		}
	}
	s.DiskSizes = nil
	for _, d := range m.GetStatus().GetDiskSizes() {
		d = proto.CloneOf(d)
		d.VolumeId = st.TargetName(schema.Reference{Kind: catalog.KindVolume, Name: d.GetVolumeId(), ByID: true})
		s.DiskSizes = append(s.DiskSizes, d)
	}
	for _, id := range m.GetSpec().GetVolumeIds() {
		s.VolumeNames = append(s.VolumeNames, cmp.Or(st.Volumes.Get(id).GetMeta().GetName(), id))
		if disk := st.Volumes.Get(id); disk != nil {
			s.Activity = append(s.Activity, activity(st, disk)...)
		}
	}
	return s
}

// PendingRestart lists the changes that take effect only when a running machine next starts.
func PendingRestart(old, now *catalogv1.Machine) []string {
	if old.GetAssignment().GetServerId() == "" {
		return nil
	}
	old = record.AsStarted(old)
	var later []string
	if h := old.GetAssignment().GetActiveHardware(); h != nil { // AsStarted returned a copy in this case, so old can be modified
		old.Spec.Cpus, old.Spec.MemoryBytes = record.Resized(now)
		if next := record.HardwareOf(now); next.GetMaxCpus() > max(h.GetCpus(), h.GetMaxCpus()) ||
			next.GetMaxMemoryBytes() > max(h.GetMemoryBytes(), h.GetMaxMemoryBytes()) {
			later = append(later, "higher hotplug limits")
		}
	}
	if old.GetSpec().GetCpus() != now.GetSpec().GetCpus() {
		later = append(later, fmt.Sprintf("%s instead of %d", english.Plural(int(now.GetSpec().GetCpus()), "CPU", ""),
			old.GetSpec().GetCpus()))
	}
	if old.GetSpec().GetMemoryBytes() != now.GetSpec().GetMemoryBytes() {
		later = append(later, fmt.Sprintf("%s of memory instead of %s",
			humanize.IBytes(now.GetSpec().GetMemoryBytes()), humanize.IBytes(old.GetSpec().GetMemoryBytes())))
	}
	switch running, next := record.MachineVersion(old.GetStatus().GetMachineType()), now.GetMachineVersion(); {
	case running == "" || running == next:
	case next == "":
		later = append(later, "the newest machine type")
	default:
		later = append(later, fmt.Sprintf("machine version %s instead of %s", next, running))
	}
	switch had, has := old.GetSpec().GetCloudInit() != nil, now.GetSpec().GetCloudInit() != nil; {
	case had && !has:
		later = append(later, "no cloud-init data")
	case has && !had:
		later = append(later, "cloud-init data")
	}
	if !proto.Equal(old.GetSpec().GetContainer(), now.GetSpec().GetContainer()) {
		later = append(later, "new container settings")
	}
	return later
}
