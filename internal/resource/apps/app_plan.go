package apps

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/app/container/filetool"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file validates app specs and fills in defaults.

const (
	maxInstances      = appplan.MaxInstances
	minInstanceMemory = 4 * resource.MiB
)

// Validate returns an error if an app's spec is invalid or refers to a missing object. Every stored app
// passes, because Validate omits the conditions that hold only when a spec is written, such as free
// capacity. It performs no I/O and modifies neither argument.
func Validate(st *catalog.State, app *catalogv1.App) error {
	if err := standard.CheckLimits(app.GetSpec()); err != nil {
		return resource.Invalidf("%s: %w", resourceOf(app), err)
	}
	return resolveSpec(st.InProjectOf(app), proto.CloneOf(app))
}

// planApp fills in the defaults of an app's spec, validates it, and checks that an instance could start.
func planApp(st *catalog.State, app *catalogv1.App) error {
	return runSteps(st, app, planSpec, checkAppFits)
}

// planSpec is like planApp, but does not require free capacity.
func planSpec(st *catalog.State, app *catalogv1.App) error {
	return runSteps(st, app, checkAwaitedJobs, resolveSpec, checkVolumesAvailable, checkRemovedInstances)
}

// resolveSpec fills in the defaults of an app's spec and validates it.
func resolveSpec(st *catalog.State, app *catalogv1.App) error {
	app.Spec = schema.SetDefaults(cmp.Or(app.GetSpec(), &argonv1.AppSpec{}))
	app.Spec.Template.Container = cmp.Or(app.GetSpec().GetTemplate().GetContainer(), &argonv1.Container{})
	return runSteps(st, app,
		machines.RejectMachineSettings, checkUpdatePolicy, checkDependencies, appBus, checkUpdateOrder,
		checkBackupHooks, checkJoinConsent, checkGroupMembers, resolveAppImage, checkInstanceSettings,
		resolveAppNetworks, checkAppVolumes, CheckAppContainer, resolveAppSecrets, checkAppShares)
}

func runSteps(st *catalog.State, app *catalogv1.App, steps ...func(*catalog.State, *catalogv1.App) error) error {
	for _, step := range steps {
		if err := step(st, app); err != nil {
			return asAppError(app, err)
		}
	}
	return nil
}

// asAppError rewords an error from the validation code that apps share with machines, so that the
// error names the app or the share.
func asAppError(app *catalogv1.App, err error) error {
	coded, ok := errors.AsType[*resource.Error](err)
	if !ok {
		return err
	}
	is := resourceOf(app)
	message := strings.Replace(coded.Error(), "machine "+is.Name, "app "+is.Name, 1)
	return resource.WithMessage(coded, strings.Replace(message, "app "+is.Name, is.String(), 1))
}

func resolveAppImage(st *catalog.State, app *catalogv1.App) error {
	c, is := app.GetSpec().GetTemplate().GetContainer(), resourceOf(app)
	if c.GetBus() || record.IsShare(app) || c.GetServerMount() != nil {
		return nil
	}
	if c.GetImageId() == "" {
		if filetool.IsIdle(c.GetCommand()) {
			return nil
		}
		return resource.Invalidf("%s: an image is required", is)
	}
	i, _ := st.Resolve(catalog.KindImage, c.GetImageId()).(*catalogv1.Image)
	switch {
	case i == nil:
		return resource.NotFound("image", c.GetImageId())
	case i.GetRemoving():
		return resource.Errorf(resource.ReasonBeingRemoved, "%s: image %s is being removed", is, i.GetMeta().GetName())
	case i.GetSourceFormat() != string(image.App):
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: image %s is a disk image for machines: import an app image instead", is, i.GetMeta().GetName())
	}
	// An instance that is bound to its server would be removed instead of updated, with no rollback.
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		s := st.Servers.Get(m.GetInstanceOf().GetServerId())
		if a := record.ServerArchitecture(s); s != nil && !slices.Contains(record.AppArchitectures(i), a) {
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s: image %s has no variant for %s, which the instance on server %s needs",
				is, i.GetMeta().GetName(), record.FormatEnum(a), s.GetMeta().GetName())
		}
	}
	c.ImageId = i.GetMeta().GetId()
	return nil
}

func checkInstanceSettings(_ *catalog.State, app *catalogv1.App) error {
	s, name := app.GetSpec(), app.GetMeta().GetName()
	c := s.GetTemplate()
	switch {
	case s.GetEverywhere() && (s.GetInstances() > 0 || s.GetSingleton()):
		return resource.Invalidf("app %s: running on every server cannot be combined with an instance count or singleton mode", name)
	case s.GetSingleton() && s.GetInstances() > 1:
		return resource.Invalidf("app %s: a singleton cannot have more than one instance", name)
	case s.GetMinAvailable() > 0 && !s.GetEverywhere() && s.GetMinAvailable() >= s.GetInstances():
		return resource.Invalidf("app %s: with %d instances and a minimum of %d available, no instance could ever be replaced",
			name, s.GetInstances(), s.GetMinAvailable())
	case s.GetInstances() > maxInstances:
		return resource.Invalidf("app %s: too many instances: %d (limit %d)", name, s.GetInstances(), maxInstances)
	case c.GetMemoryBytes()%resource.MiB != 0 || c.GetMemoryBytes() < minInstanceMemory:
		return resource.Invalidf("app %s: invalid instance memory %s (want at least %s, in whole MiB)",
			name, humanize.IBytes(c.GetMemoryBytes()), humanize.IBytes(minInstanceMemory))
	case c.GetContainer().GetMemoryReservationBytes() > c.GetMemoryBytes():
		return resource.Invalidf("app %s: the memory reservation of %s exceeds the memory limit of %s",
			name, humanize.IBytes(c.GetContainer().GetMemoryReservationBytes()), humanize.IBytes(c.GetMemoryBytes()))
	}
	if err := cmp.Or(resource.CheckZone(s.GetZone()), checkJob(app)); err != nil {
		return err
	}
	return machines.CheckCPULimit(name, machines.MaxCPUs(), c.GetLimits())
}

func checkJob(app *catalogv1.App) error {
	j, name := app.GetSpec().GetJob(), app.GetMeta().GetName()
	if j == nil {
		return nil
	}
	limit := j.GetTimeLimit().AsDuration()
	switch s := app.GetSpec(); {
	case s.GetInstances() > 0 || s.GetSingleton() || s.GetEverywhere():
		return resource.Invalidf("app %s: a job takes a task count, not an instance count", name)
	case j.GetTasks() == 0 || j.GetTasks() > maxInstances:
		return resource.Invalidf("app %s: invalid task count %d (want 1 to %d)", name, j.GetTasks(), maxInstances)
	case limit < 0 || limit%time.Second != 0:
		return resource.Invalidf("app %s: invalid task time limit %v (want whole seconds)", name, limit)
	case j.GetSchedule() == "" && j.GetTimeZone() != "":
		return resource.Invalidf("app %s: a time zone requires a schedule", name)
	}
	if j.GetSchedule() != "" {
		if err := appplan.CheckSchedule(j.GetSchedule(), j.GetTimeZone()); err != nil {
			return resource.Invalidf("app %s: %w", name, err)
		}
	}
	return nil
}

func resolveAppNetworks(st *catalog.State, app *catalogv1.App) error {
	c, name := app.GetSpec().GetTemplate(), app.GetMeta().GetName()
	is := resource.Object{Kind: "app", Name: name}
	if c.GetContainer().GetBus() {
		return nil // the bus is reached through its socket
	}
	if c.GetContainer().GetHostNetwork() {
		return checkHostNetwork(is, c)
	}
	if len(c.GetNetworks()) == 0 && !filetool.IsIdle(c.GetContainer().GetCommand()) {
		c.Networks = networks.DefaultInterfaces(st, 1)
	}
	err := cmp.Or(networks.CheckNetworks(name, c.GetNetworks()), machines.CheckPorts(name, c.GetPorts()),
		machines.CheckPortsFree(st, name, c.GetPorts()))
	if err != nil {
		return err
	}
	for i, n := range c.GetNetworks() {
		n.NetworkId = networks.NetworkID(st, n.GetNetworkId())
		in := tenancy.Network(st, n.GetNetworkId())
		switch {
		case n.GetNetworkId() == "":
			return resource.Errorf(resource.ReasonUnsuitable, "%s: instances require a network", is).
				Suggest(resource.Remedy(resource.ActionCreate, "network", record.DefaultNetwork))
		case in == nil:
			return resource.NotFound("network", n.GetNetworkId())
		case len(record.Subnets(in)) == 0:
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s: network %s does not assign IP addresses, which instances require", is, in.GetMeta().GetName()).
				Suggest(resource.RemedyWith(resource.ActionCreate, "network", "", "range"))
		case (len(n.GetAddresses()) > 0 || n.GetMac() != "") && !(app.GetSpec().GetSingleton() || app.GetSpec().GetInstances() == 1):
			return resource.Invalidf("%s: each instance needs its own address: do not specify an IP or MAC address", is)
		case i == 0 && in.GetSpec().GetBridged() != nil && len(c.GetPorts()) > 0:
			return resource.Invalidf("%s: cannot publish ports: its instances have their own addresses in bridged network %s",
				is, in.GetMeta().GetName())
		}
	}
	return cmp.Or(checkHostGateway(st, app), networks.CheckTemplateNICs(st, app))
}

func checkAppVolumes(_ *catalog.State, app *catalogv1.App) error {
	s, is := app.GetSpec(), resourceOf(app)
	if err := machines.CheckMounts(is, s.GetVolumes()); err != nil {
		return err
	}
	for _, v := range s.GetVolumes() {
		if !appplan.PerInstance(v) && (s.GetEverywhere() || s.GetInstances() > 1 || s.GetJob().GetTasks() > 1) {
			return resource.Invalidf("%s: a volume cannot be shared between instances: name it %s-{instance} to give each instance its own",
				is, v.GetName())
		}
	}
	return nil
}

// checkVolumesAvailable returns an error if the first instance could not create or mount a volume. The
// controller reports the conflicts of other instances.
func checkVolumesAvailable(st *catalog.State, app *catalogv1.App) error {
	is := resourceOf(app)
	for _, v := range appplan.DistinctVolumes(app.GetSpec().GetVolumes()) {
		if err := cmp.Or(checkNotReserved(st, app, appplan.VolumeName(v, 1)), volumes.CheckMountEncrypted(st, v)); err != nil {
			return err
		}
		if old, ok := resource.ByName(&st.Volumes, appplan.VolumeName(v, 1)); ok {
			user := volumes.MachineUsing(st, old)
			if err := checkVolumeUser(st, app, old.GetMeta().GetName(), user); err != nil {
				return err
			}
			if err := tenancy.CheckMount(st, app, old); user == nil && err != nil {
				return resource.Errorf(resource.ReasonNotAllowed, "%s: %w", is, err)
			}
			if store := v.GetStorage().GetStore(); user == nil && store != "" && store != driver.StoreName(old) {
				return resource.Invalidf("%s: volume %s exists in store %s: omit the store, or move the volume first",
					is, old.GetMeta().GetName(), driver.StoreName(old))
			}
		} else if err := volumes.CheckAppVolume(st, v); err != nil {
			return err
		}
	}
	return volumes.CheckTrustedVolumes(st, app)
}

func CheckAppContainer(st *catalog.State, app *catalogv1.App) error {
	c, is := app.GetSpec().GetTemplate().GetContainer(), resourceOf(app)
	if err := cmp.Or(machines.CheckEnvironment(is, c), checkRunOptions(is, app.GetSpec())); err != nil {
		return err
	}
	if n := c.GetWritableLayerBytes(); n%resource.MiB != 0 {
		return resource.Invalidf("%s: invalid writable layer size of %d bytes (want whole MiB)", is, n)
	}
	return checkHealth(st, is, c)
}

// checkAppFits returns an error if no server could currently run an instance of the app.
func checkAppFits(st *catalog.State, app *catalogv1.App) error {
	if app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING ||
		len(appplan.Slots(st, app)) == 0 && !app.GetSpec().GetEverywhere() {
		return nil
	}
	is := resourceOf(app)
	if app.GetSpec().GetEverywhere() && len(appplan.Slots(st, app)) == 0 {
		return resource.Errorf(resource.ReasonNoCapacity, "%s: no server matches the required zone, labels and host paths", is)
	}
	next := st.Clone()
	next.Apps.Put(app.GetMeta().GetId(), app)
	one := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "new", Project: st.Project()}, Kind: record.KindContainer,
		Spec: app.GetSpec().GetTemplate(), InstanceOf: &argonv1.InstanceOf{AppId: app.GetMeta().GetId()},
	}
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		has, want := placement.NeedOf(m), placement.NeedOf(one)
		if record.Healthy(m) && has.CPUs >= want.CPUs && has.MemoryBytes >= want.MemoryBytes {
			return nil // An instance of this size is already placed.
		}
		next.Machines.Delete(m.GetMeta().GetId()) // Its replacement can use its capacity.
	}
	if _, err := workload.Place(placement.NewLedger(next), one); err != nil {
		return resource.Errorf(resource.ReasonNoCapacity, "%s: %w", is, err)
	}
	return nil
}
