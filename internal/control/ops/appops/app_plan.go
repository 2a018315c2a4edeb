package appops

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/machineops"
	"github.com/argon-cluster/argon/internal/control/ops/networkops"
	"github.com/argon-cluster/argon/internal/control/ops/volumeops"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/tenancy"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file validates app specs and fills in defaults.

const (
	maxInstances               = apps.MaxInstances
	defaultInstanceMemory      = 256 * ops.MiB
	minInstanceMemory          = 4 * ops.MiB
	defaultInstanceStopTimeout = 10 * time.Second
)

// Validate returns an error if an app's spec is invalid or refers to a missing object. Every stored app
// passes, because Validate omits the conditions that hold only when a spec is written, such as free
// capacity. It performs no I/O and modifies neither argument.
func Validate(st *catalog.State, g *argonv1.App) error {
	return resolveSpec(st.InProjectOf(g), proto.CloneOf(g))
}

// planApp fills in the defaults of an app's spec, validates it, and checks that an instance could start.
func planApp(st *catalog.State, g *argonv1.App) error {
	return runSteps(st, g, planSpec, checkAppFits)
}

// planSpec is like planApp, but does not require free capacity.
func planSpec(st *catalog.State, g *argonv1.App) error {
	return runSteps(st, g, checkAwaitedJobs, resolveSpec, checkVolumesAvailable, checkRemovedInstances)
}

// resolveSpec fills in the defaults of an app's spec and validates it.
func resolveSpec(st *catalog.State, g *argonv1.App) error {
	if g.Spec == nil {
		g.Spec = &argonv1.AppSpec{}
	}
	if g.Spec.Template == nil {
		g.Spec.Template = &argonv1.MachineSpec{}
	}
	if g.Spec.Template.Container == nil {
		g.Spec.Template.Container = &argonv1.Container{}
	}
	return runSteps(st, g,
		machineops.RejectMachineSettings, checkUpdatePolicy, checkDependencies, appBus, checkUpdateOrder,
		checkBackupHooks, checkJoinConsent, checkGroupMembers, resolveAppImage, checkInstanceSettings,
		resolveAppNetworks, checkAppVolumes, CheckAppContainer, resolveAppSecrets, checkAppShares)
}

func runSteps(st *catalog.State, g *argonv1.App, steps ...func(*catalog.State, *argonv1.App) error) error {
	for _, step := range steps {
		if err := step(st, g); err != nil {
			return asAppError(g, err)
		}
	}
	return nil
}

// asAppError rewords an error from the validation code that apps share with machines, so that the
// error names the app or the share.
func asAppError(g *argonv1.App, err error) error {
	var coded *ops.Error
	if !errors.As(err, &coded) {
		return err
	}
	is := resourceOf(g)
	message := strings.Replace(coded.Error(), "machine "+is.Name, "app "+is.Name, 1)
	return ops.WithMessage(coded, strings.Replace(message, "app "+is.Name, is.String(), 1))
}

func resolveAppImage(st *catalog.State, g *argonv1.App) error {
	c, is := g.GetSpec().GetTemplate().GetContainer(), ops.Resource{Kind: "app", Name: g.GetMeta().GetName()}
	if c.GetBus() || record.IsShare(g) || c.GetServerMount() != nil {
		return nil
	}
	if c.GetImageId() == "" {
		return ops.Invalidf("%s: an image is required", is)
	}
	i, _ := ops.ByNameOrID(st, &st.Images, c.GetImageId())
	switch {
	case i == nil:
		return ops.NotFound("image", c.GetImageId())
	case i.GetRemoving():
		return ops.Errorf(ops.ReasonBeingRemoved, "%s: image %s is being removed", is, i.GetMeta().GetName())
	case i.GetSourceFormat() != string(image.App):
		return ops.Errorf(ops.ReasonUnsuitable, "%s: image %s is a disk image for machines: import an app image instead", is, i.GetMeta().GetName())
	}
	// An instance that is bound to its server would be removed instead of updated, with no rollback.
	for m := range st.InstancesOf(g.GetMeta().GetId()) {
		s := st.Servers.Get(m.GetInstanceOf().GetServerId())
		if a := record.ServerArchitecture(s); s != nil && !slices.Contains(record.AppArchitectures(i), a) {
			return ops.Errorf(ops.ReasonUnsuitable, "%s: image %s has no variant for %s, which the instance on server %s needs", is, i.GetMeta().GetName(), record.FormatEnum(a), s.GetMeta().GetName())
		}
	}
	c.ImageId = i.GetMeta().GetId()
	return nil
}

func checkInstanceSettings(_ *catalog.State, g *argonv1.App) error {
	s, name := g.GetSpec(), g.GetMeta().GetName()
	c := s.GetTemplate()
	c.MemoryBytes = cmp.Or(c.GetMemoryBytes(), defaultInstanceMemory)
	if c.GetStopTimeout().AsDuration() == 0 {
		c.StopTimeout = durationpb.New(defaultInstanceStopTimeout)
	}
	switch stop := c.GetStopTimeout().AsDuration(); {
	case s.GetEverywhere() && (s.GetInstances() > 0 || s.GetSingleton()):
		return ops.Invalidf("app %s: running on every server cannot be combined with an instance count or singleton mode", name)
	case s.GetSingleton() && s.GetInstances() > 1:
		return ops.Invalidf("app %s: a singleton cannot have more than one instance", name)
	case s.GetMinAvailable() > 0 && !s.GetEverywhere() && s.GetMinAvailable() >= s.GetInstances():
		return ops.Invalidf("app %s: with %d instances and a minimum of %d available, no instance could ever be replaced", name, s.GetInstances(), s.GetMinAvailable())
	case s.GetInstances() > maxInstances:
		return ops.Invalidf("app %s: too many instances: %d (limit %d)", name, s.GetInstances(), maxInstances)
	case c.GetMemoryBytes()%ops.MiB != 0 || c.GetMemoryBytes() < minInstanceMemory || c.GetMemoryBytes() > machineops.MaxMemory:
		return ops.Invalidf("app %s: invalid instance memory %s (want %s to %s, in whole MiB)", name, humanize.IBytes(c.GetMemoryBytes()), humanize.IBytes(minInstanceMemory), humanize.IBytes(machineops.MaxMemory))
	case c.GetCpus() > machineops.MaxCPUs:
		return ops.Invalidf("app %s: too many CPUs per instance: %d (limit %d)", name, c.GetCpus(), machineops.MaxCPUs)
	case c.GetRebalance() != argonv1.RebalancePolicy_REBALANCE_POLICY_UNSPECIFIED && !ops.IsKnownEnum(c.GetRebalance()):
		return ops.Invalidf("app %s: invalid rebalance policy %d", name, c.GetRebalance())
	case c.GetPriority() != argonv1.Priority_PRIORITY_UNSPECIFIED && !ops.IsKnownEnum(c.GetPriority()):
		return ops.Invalidf("app %s: invalid priority %d", name, c.GetPriority())
	case !ops.IsKnownEnum(c.GetOnFailure()):
		return ops.Invalidf("app %s: invalid failover policy %d (want restart or stay)", name, c.GetOnFailure())
	case stop < machineops.MinStopTimeout || stop > machineops.MaxStopTimeout:
		return ops.Invalidf("app %s: invalid stop timeout %v (want %v to %v)", name, stop, machineops.MinStopTimeout, machineops.MaxStopTimeout)
	}
	if err := cmp.Or(ops.CheckZone(s.GetZone()), checkJob(g)); err != nil {
		return err
	}
	return machineops.CheckLimits(name, machineops.MaxCPUs, c.GetLimits())
}

func checkJob(g *argonv1.App) error {
	j, name := g.GetSpec().GetJob(), g.GetMeta().GetName()
	if j == nil {
		return nil
	}
	limit := j.GetTimeLimit().AsDuration()
	switch s := g.GetSpec(); {
	case s.GetInstances() > 0 || s.GetSingleton() || s.GetEverywhere():
		return ops.Invalidf("app %s: a job takes a task count, not an instance count", name)
	case j.GetTasks() == 0 || j.GetTasks() > maxInstances:
		return ops.Invalidf("app %s: invalid task count %d (want 1 to %d)", name, j.GetTasks(), maxInstances)
	case limit < 0 || limit%time.Second != 0:
		return ops.Invalidf("app %s: invalid task time limit %v (want whole seconds)", name, limit)
	case j.GetSchedule() == "" && j.GetTimeZone() != "":
		return ops.Invalidf("app %s: a time zone requires a schedule", name)
	}
	if j.GetSchedule() != "" {
		if err := apps.CheckSchedule(j.GetSchedule(), j.GetTimeZone()); err != nil {
			return ops.Invalidf("app %s: %w", name, err)
		}
	}
	return nil
}

func resolveAppNetworks(st *catalog.State, g *argonv1.App) error {
	c, name := g.GetSpec().GetTemplate(), g.GetMeta().GetName()
	is := ops.Resource{Kind: "app", Name: name}
	if c.GetContainer().GetBus() {
		return nil // the bus is reached through its socket
	}
	if len(c.GetNetworks()) == 0 {
		c.Networks = networkops.DefaultInterfaces(st, 1)
	}
	if err := cmp.Or(networkops.CheckNetworks(name, c.GetNetworks()), machineops.CheckPorts(name, c.GetPorts()), machineops.CheckPortsFree(st, name, c.GetPorts())); err != nil {
		return err
	}
	for i, n := range c.GetNetworks() {
		n.NetworkId = networkops.NetworkID(st, n.GetNetworkId())
		in := tenancy.Network(st, n.GetNetworkId())
		switch {
		case n.GetNetworkId() == "":
			return ops.Errorf(ops.ReasonUnsuitable, "%s: instances require a network", is).
				Suggest(ops.Remedy(ops.ActionCreate, "network", record.DefaultNetwork))
		case in == nil:
			return ops.NotFound("network", n.GetNetworkId())
		case len(record.Subnets(in)) == 0:
			return ops.Errorf(ops.ReasonUnsuitable, "%s: network %s does not assign IP addresses, which instances require", is, in.GetMeta().GetName()).
				Suggest(ops.RemedyWith(ops.ActionCreate, "network", "", "range"))
		case (len(n.GetAddresses()) > 0 || n.GetMac() != "") && !(g.GetSpec().GetSingleton() || g.GetSpec().GetInstances() == 1):
			return ops.Invalidf("%s: each instance needs its own address: do not specify an IP or MAC address", is)
		case i == 0 && in.GetSpec().GetBridged() != nil && len(c.GetPorts()) > 0:
			return ops.Invalidf("%s: cannot publish ports: its instances have their own addresses in bridged network %s", is, in.GetMeta().GetName())
		}
	}
	return cmp.Or(checkHostGateway(st, g), networkops.CheckTemplateNICs(st, g))
}

func checkAppVolumes(_ *catalog.State, g *argonv1.App) error {
	s, is := g.GetSpec(), ops.Resource{Kind: "app", Name: g.GetMeta().GetName()}
	if err := machineops.CheckMounts(is, s.GetVolumes()); err != nil {
		return err
	}
	for _, v := range s.GetVolumes() {
		if !apps.PerInstance(v) && (s.GetEverywhere() || s.GetInstances() > 1 || s.GetJob().GetTasks() > 1) {
			return ops.Invalidf("%s: a volume cannot be shared between instances: name it %s-{instance} to give each instance its own", is, v.GetName())
		}
	}
	return nil
}

// checkVolumesAvailable returns an error if the first instance could not create or mount a volume. The
// controller reports the conflicts of other instances.
func checkVolumesAvailable(st *catalog.State, g *argonv1.App) error {
	is := resourceOf(g)
	for _, v := range apps.DistinctVolumes(g.GetSpec().GetVolumes()) {
		if err := checkNotReserved(st, g, apps.VolumeName(v, 1)); err != nil {
			return err
		}
		if old, ok := ops.ByName(&st.Volumes, apps.VolumeName(v, 1)); ok {
			user := volumeops.MachineUsing(st, old)
			if err := checkVolumeUser(st, g, old.GetMeta().GetName(), user); err != nil {
				return err
			}
			if store := v.GetStorage().GetStore(); user == nil && store != "" && store != driver.StoreName(old) {
				return ops.Invalidf("%s: volume %s exists in store %s: omit the store, or move the volume first", is, old.GetMeta().GetName(), driver.StoreName(old))
			}
		} else if err := volumeops.CheckAppVolume(st, v); err != nil {
			return err
		}
	}
	return volumeops.CheckTrustedVolumes(st, g)
}

func CheckAppContainer(st *catalog.State, g *argonv1.App) error {
	c, is := g.GetSpec().GetTemplate().GetContainer(), ops.Resource{Kind: "app", Name: g.GetMeta().GetName()}
	if err := cmp.Or(machineops.CheckEnvironment(is, c), checkContainerLimits(is, c), checkRunOptions(is, g.GetSpec())); err != nil {
		return err
	}
	return checkHealth(st, is, c)
}

// checkAppFits returns an error if no server could currently run an instance of the app.
func checkAppFits(st *catalog.State, g *argonv1.App) error {
	if g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING || len(apps.Slots(st, g)) == 0 && !g.GetSpec().GetEverywhere() {
		return nil
	}
	is := ops.Resource{Kind: "app", Name: g.GetMeta().GetName()}
	if g.GetSpec().GetEverywhere() && len(apps.Slots(st, g)) == 0 {
		return ops.Errorf(ops.ReasonNoCapacity, "%s: no server matches the required zone and labels", is)
	}
	next := st.Clone()
	next.Apps.Put(g.GetMeta().GetId(), g)
	one := &argonv1.Machine{Meta: &argonv1.Meta{Id: "new", Project: st.Project()}, Kind: record.KindContainer, Spec: g.GetSpec().GetTemplate(), InstanceOf: &argonv1.InstanceOf{AppId: g.GetMeta().GetId()}}
	for m := range st.InstancesOf(g.GetMeta().GetId()) {
		if has, want := m.GetSpec(), one.GetSpec(); record.Healthy(m) && has.GetCpus() >= want.GetCpus() && has.GetMemoryBytes() >= want.GetMemoryBytes() {
			return nil // An instance of this size is already placed.
		}
		next.Machines.Delete(m.GetMeta().GetId()) // Its replacement can use its capacity.
	}
	if _, err := machines.Place(placement.NewLedger(next), one); err != nil {
		return ops.Errorf(ops.ReasonNoCapacity, "%s: %w", is, err)
	}
	return nil
}
