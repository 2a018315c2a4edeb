package machines

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file handles virtual machines that are created from an app's container image and run the app
// in that image. The app is configured in the same way as an app instance.

// planMachineApp completes the app configuration of a new machine and attaches the app's volumes.
func planMachineApp(env *resource.Env, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, req *argonv1.CreateMachineRequest) error {
	c, is := m.GetSpec().GetContainer(), resource.Object{Kind: "machine", Name: m.GetMeta().GetName()}
	if c == nil && len(req.GetVolumes()) == 0 {
		return nil
	}
	i, _ := resource.ByName(&st.Images, req.GetImage())
	switch {
	case i.GetSourceFormat() != string(image.AppDisk) || c == nil:
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: app settings and volume mounts require a machine created from an app image", is).
			Suggest(resource.Remedy(resource.ActionRunAppImage, "machine", ""))
	case len(m.GetSpec().GetVolumeIds()) > 0:
		return resource.Invalidf("%s: volumes of a machine that runs an app must be specified with mount paths", is)
	case len(appplan.DistinctVolumes(req.GetVolumes())) < len(req.GetVolumes()):
		return resource.Invalidf("%s: duplicate volume: a machine can mount each volume only once", is)
	case m.GetSpec().GetCloudInit() != nil:
		return resource.Invalidf("%s: a machine that runs an app does not support cloud-init", is)
	}
	m.Spec.CloudInit = &argonv1.CloudInit{Revision: 1} // carries the app configuration to the guest
	if err := cmp.Or(CheckMounts(is, req.GetVolumes()), checkMachineApp(st, txn, m, req.GetVolumes())); err != nil {
		return err
	}
	c.Mounts = nil
	for _, v := range req.GetVolumes() {
		id, err := claimOrCreateVolume(env, st, txn, m, v, req.GetStorage())
		if err != nil {
			return err
		}
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, id)
		c.Mounts = append(c.Mounts, appplan.MountOf(v))
	}
	return nil
}

// claimOrCreateVolume claims a volume for a machine's app, creating it if it does not exist.
func claimOrCreateVolume(
	env *resource.Env, st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, v *argonv1.AppVolume,
	storage *argonv1.Storage,
) (id string, err error) {
	if _, there := resource.ByName(&st.Volumes, v.GetName()); there {
		return claimVolume(st, txn, m, v.GetName(), false)
	}
	if err := resource.CheckName("volume", v.GetName()); err != nil {
		return "", err
	}
	want := volumes.CreateOptions{
		Name: v.GetName(), Size: cmp.Or(v.GetSizeBytes(), appplan.NewVolumeBytes), Replicas: v.GetReplicas(),
		Storage: cmp.Or(v.GetStorage(), storage),
	}
	want.Untrusted = true
	if v.GetLocal() {
		want.Store = driver.DefaultLocal
	}
	made, err := volumes.PlanCreate(env, st, txn, want)
	return made.GetMeta().GetId(), err
}

// checkMachineApp validates the configuration of the app that a machine runs. It also makes txn
// conflict with a concurrent removal of the app's secrets.
func checkMachineApp(st *catalog.State, txn *catalog.Txn, m *argonv1.Machine, volumes []*argonv1.AppVolume) error {
	c, is := m.GetSpec().GetContainer(), resource.Object{Kind: "machine", Name: m.GetMeta().GetName()}
	only := &argonv1.Container{
		Command: c.GetCommand(), Arguments: c.GetArguments(), Environment: c.GetEnvironment(),
		User: c.GetUser(), WorkDir: c.GetWorkDir(), Mounts: c.GetMounts(), Secrets: c.GetSecrets(),
	}
	if !proto.Equal(c, only) {
		return resource.Invalidf("%s: only command, arguments, environment, user, working directory and secrets can be set; other settings apply only to apps in containers", is)
	}
	if err := cmp.Or(CheckEnvironment(is, c), CheckSecrets(st, is, c, volumes)); err != nil {
		return err
	}
	for _, use := range c.GetSecrets() {
		use.Version = 0
	}
	GuardSecrets(st, m.GetSpec(), txn)
	return nil
}

// setMachineApp validates a change to the configuration of a machine's app. The change takes effect
// at the next start.
func setMachineApp(st *catalog.State, txn *catalog.Txn, old, m *argonv1.Machine) error {
	was, is := old.GetSpec().GetContainer(), m.GetSpec().GetContainer()
	if was == nil || is == nil ||
		!slices.EqualFunc(was.GetMounts(), is.GetMounts(), func(a, b *argonv1.Mount) bool { return proto.Equal(a, b) }) {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: whether the machine runs an app, and the app's mounts, cannot be changed after creation",
			resource.Object{Kind: "machine", Name: m.GetMeta().GetName()})
	}
	var volumes []*argonv1.AppVolume
	for _, mount := range is.GetMounts() {
		volumes = append(volumes, &argonv1.AppVolume{Path: mount.GetPath()})
	}
	return checkMachineApp(st, txn, m, volumes)
}
