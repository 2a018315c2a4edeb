package machines

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/bootdisk"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// create creates a machine as a client's request would.
func create(ctx context.Context, env *resource.Env, k standard.Kind, m *argonv1.Machine) (_ *argonv1.Machine, warnings []string, _ error) {
	res, err := standard.For(env, k).CreateResource(ctx, &argonv1.CreateResourceRequest{Resource: schema.Wrap(m)})
	return res.GetResource().GetMachine(), res.GetWarnings(), err
}

// setDefaults completes the spec of a new machine, with the values that its image recommends where it has any.
func setDefaults(st *catalog.State, m *catalogv1.Machine) error {
	s := m.GetSpec()
	i := catalog.Named(&st.Images, s.GetImage())
	if len(s.GetNetworks()) == 0 {
		s.Networks = networks.DefaultInterfaces(st, int(min(i.GetHints().GetNetworks(), networks.MaxNetworks)))
	}
	applyHints(s, i.GetHints())
	setDefaultArchitecture(st, s, i)
	if err := checkRootDisk(st, m); err != nil {
		return err
	}
	switch {
	case i.GetSourceFormat() != string(image.AppDisk):
	case s.GetMemoryBytes() > 0 && s.GetMemoryBytes() < bootdisk.MinMemory:
		return resource.Invalidf("%s: %s of memory is too little: the app and its kernel need at least %s",
			subject(m), humanize.IBytes(s.GetMemoryBytes()), humanize.IBytes(bootdisk.MinMemory))
	case s.GetFirmware() == argonv1.Firmware_FIRMWARE_UEFI:
		return resource.Invalidf("%s: image %s boots only with BIOS firmware", subject(m), s.GetImage())
	}
	CompleteSpec(s)
	s.Stopped = s.GetStopped() || s.GetTemplate()
	return nil
}

func applyHints(s *argonv1.MachineSpec, h *argonv1.MachineHints) {
	s.Cpus = cmp.Or(s.GetCpus(), min(h.GetCpus(), MaxCPUs()))
	maxMemory := schema.LimitsAt(s, "memory_bytes").GetUint64().GetLte()
	if m := h.GetMemoryBytes() / resource.MiB * resource.MiB; s.GetMemoryBytes() == 0 && m >= minMemory && m <= maxMemory {
		s.MemoryBytes = m
	}
	s.Firmware = cmp.Or(s.GetFirmware(), h.GetFirmware())
}

// planCreation completes the record of a new machine, and adds its volumes to the transaction.
func planCreation(ctx context.Context, w standard.Write, m *catalogv1.Machine, imported bool) (err error) {
	st, want, name := w.State, m.GetSpec(), m.GetMeta().GetName()
	if err := cmp.Or(checkNameFree(st, name), checkInitialDisks(st, name, want), checkImages(st, m, want.GetImage())); err != nil {
		return err
	}
	// The dry run of a replacement conflicts with its predecessor's volumes and addresses, which must not hide this error.
	if _, ok := resource.ByName(&st.Images, want.GetImage()); !ok && want.GetImage() != "" {
		return resource.NotFound("image", want.GetImage())
	}
	m.Spec = nil
	proto.Merge(m, New(nil, want, want.GetStopped(), w.Env.Now()))
	if m.Spec.CloudInit, err = nextCloudInit(nil, want.GetCloudInit()); err != nil {
		return err
	}
	if err := planNICs(st, m); err != nil {
		return err
	}
	if err := planVolumes(w, m, want, imported); err != nil {
		return err
	}
	if err := planShareMounts(nil, m); err != nil {
		return err
	}
	if want.GetMachineVersion() != "" {
		if err := setMachineVersion(st, m, want.GetMachineVersion()); err != nil {
			return err
		}
	}
	installs := want.GetImage() == "" && len(want.GetVolumeIds()) == 0 && want.GetCd() != ""
	if installs && architectureOf(m) != record.X86 && want.GetDirectBoot() == nil {
		m.Run.BootOnce = argonv1.BootFrom_BOOT_FROM_CD // Not every firmware tries the CD after an empty disk.
	}
	m.Spec.OnFailure = cmp.Or(want.GetOnFailure(), defaultFailoverPolicy(st, m, want))
	if m.Run.StartOn, err = targetServer(st, want.GetOn()); err != nil || want.GetStopped() {
		return err
	}
	if err := checkStartable(ctx, w, nil, m); err != nil {
		return err
	}
	return checkXenBoot(ctx, w, want)
}

// checkStartable is like checkPlaceable, but prefers the errors of plan, which name the cause.
func checkStartable(ctx context.Context, w standard.Write, old, m *catalogv1.Machine) error {
	unplaceable := checkPlaceable(w.Env.Ledgers.Of(w.State), m)
	if unplaceable == nil {
		return nil
	}
	return cmp.Or(plan(ctx, w, old, m), unplaceable)
}

// checkInitialDisks validates the fields that describe the disks of a new machine.
func checkInitialDisks(st *catalog.State, name string, s *argonv1.MachineSpec) error {
	listed := s.GetVolumeIds()
	installs := s.GetCd() != "" || s.GetFloppy() != "" || s.GetDirectBoot() != nil || hardware.BootsFromNetwork(s.GetModel(), 0)
	own := s.GetImage() != "" || installs && len(listed) == 0
	disks, places := len(listed)+len(s.GetNewDisks()), hardware.MaxDisks(s.GetModel())
	if own {
		disks++
	}
	describes := func(volume string) bool { // An exported machine describes a disk that it also lists.
		v := catalog.Named(&st.Volumes, volume)
		return s.GetDiskBytes() <= v.GetSizeBytes() && driver.Satisfies(v, s.GetStorage()) &&
			slices.Contains([]uint32{0, v.GetDesiredReplicas()}, s.GetReplicas())
	}
	switch {
	case len(s.GetDetach()) > 0:
		return resource.Invalidf("machine %s: a new machine has no volumes to detach", name)
	case disks > places:
		return resource.Invalidf("machine %s: too many disks: %d (limit %d)", name, disks, places)
	case !own && len(listed) == 0:
		return resource.Invalidf("machine %s: an image, a volume or an installation CD is required", name)
	case own && s.GetImage() == "" && s.GetDiskBytes() == 0:
		return resource.Invalidf("machine %s: specify the size of the empty disk with --disk", name)
	case !own && !slices.ContainsFunc(listed, describes):
		return resource.Invalidf("machine %s: storage, disk size and replica count apply only to a new disk, not to existing volumes", name)
	}
	return nil
}

// planVolumes gives a new machine its disks, its state volumes and its media.
func planVolumes(w standard.Write, m *catalogv1.Machine, want *argonv1.MachineSpec, imported bool) error {
	listed, err := resolveVolumes(w.State, m, want.GetVolumeIds())
	if err != nil {
		return err
	}
	for _, id := range listed {
		v := proto.CloneOf(w.State.Volumes.Get(id))
		if imported { // The machine takes over the volume, which is no longer temporary.
			v.OwnerMachineId, v.TemporaryFor = m.GetMeta().GetId(), nil
		}
		if err := attach(w, m, v); err != nil {
			return err
		}
	}
	if err := planMachineApp(w, m, want); err != nil {
		return err
	}
	var disk *catalogv1.Volume
	if want.GetImage() != "" || len(listed) == 0 { // Without an image, the disk is empty, for an installation from a CD.
		disk, err = volumes.PlanCreate(w.Env, w.State, w.Txn, volumes.CreateOptions{
			Name: m.GetMeta().GetName(), Size: want.GetDiskBytes(), Replicas: want.GetReplicas(), Image: want.GetImage(),
			Storage: want.GetStorage(), Machine: m.GetMeta().GetId(), SystemContainer: record.IsContainer(m),
		})
		if err != nil {
			return err
		}
		m.Spec.VolumeIds = slices.Insert(m.Spec.VolumeIds, 0, disk.GetMeta().GetId())
		w.Report.Warnings = append(w.Report.Warnings, volumes.PlacementWarnings(w.State, disk)...)
	}
	if err := createDisks(w, m, want.GetNewDisks()); err != nil {
		return err
	}
	if err := addStateVolumes(w, m, cmp.Or(disk, w.State.Volumes.Get(m.GetSpec().GetVolumeIds()[0]))); err != nil {
		return err
	}
	if err := insertMedium(w, m, cd, want.GetCd()); err != nil {
		return err
	}
	return insertMedium(w, m, floppy, want.GetFloppy())
}

// New returns the record of a machine with a copy of a spec, but without volumes.
func New(meta *argonv1.Meta, spec *argonv1.MachineSpec, stopped bool, now time.Time) *catalogv1.Machine {
	desired, state := argonv1.DesiredState_DESIRED_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_PENDING
	if stopped {
		desired, state = argonv1.DesiredState_DESIRED_STATE_STOPPED, argonv1.MachineState_MACHINE_STATE_STOPPED
	}
	return &catalogv1.Machine{
		Meta: meta, Kind: kindOf(spec), Spec: storedSpec(spec), Assignment: &catalogv1.Assignment{},
		Run:    &catalogv1.MachineRun{Desired: desired, GenerationId: catalog.NewGeneration()},
		Status: &catalogv1.MachineStatus{State: state, Since: timestamppb.New(now)},
	}
}

// planNICs completes the NICs of a new or restored machine.
func planNICs(st *catalog.State, m *catalogv1.Machine) error {
	if err := networks.CheckMACsFree(st, m.GetMeta().GetName(), m.GetSpec().GetNetworks()); err != nil {
		return err
	}
	m.Spec.Networks = workload.Interfaces(m.GetMeta().GetId(), m.GetSpec().GetNetworks(), nil)
	return networks.JoinNetworks(st, m)
}

// defaultFailoverPolicy returns the failover policy of a new machine whose request specifies none.
func defaultFailoverPolicy(st *catalog.State, m *catalogv1.Machine, want *argonv1.MachineSpec) argonv1.FailoverPolicy {
	createsLocal := func(v *argonv1.AppVolume) bool { return v.GetLocal() && catalog.Named(&st.Volumes, v.GetName()) == nil }
	if workload.HasLocalVolume(st, m) || slices.ContainsFunc(want.GetVolumes(), createsLocal) {
		return argonv1.FailoverPolicy_FAILOVER_POLICY_STAY
	}
	return argonv1.FailoverPolicy_FAILOVER_POLICY_RESTART
}
