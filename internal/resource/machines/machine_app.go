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
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file handles virtual machines that are created from an app's container image and run the app
// in that image. The app is configured in the same way as an app instance.

// planMachineApp completes the app configuration of a new machine and attaches the app's volumes.
func planMachineApp(w standard.Write, m *catalogv1.Machine, want *argonv1.MachineSpec) error {
	c, is := m.GetSpec().GetContainer(), subject(m)
	if c == nil && len(want.GetVolumes()) == 0 {
		return nil
	}
	i, _ := resource.ByName(&w.State.Images, want.GetImage())
	switch {
	case i.GetSourceFormat() != string(image.AppDisk) && !c.GetSystem() || c == nil:
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: app settings and volume mounts require a machine created from an app image", is).
			Suggest(resource.Remedy(resource.ActionRunAppImage, "machine", ""))
	case len(m.GetSpec().GetVolumeIds()) > 0 && !c.GetSystem():
		return resource.Invalidf("%s: volumes of a machine that runs an app must be specified with mount paths", is)
	case len(appplan.DistinctVolumes(want.GetVolumes())) < len(want.GetVolumes()):
		return resource.Invalidf("%s: duplicate volume: a machine can mount each volume only once", is)
	case m.GetSpec().GetCloudInit() != nil:
		return resource.Invalidf("%s: a machine that runs an app does not support cloud-init", is)
	}
	if !c.GetSystem() {
		m.Spec.CloudInit = &argonv1.CloudInit{Revision: 1} // carries the app configuration to the guest
	}
	if err := CheckMounts(is, want.GetVolumes()); err != nil {
		return err
	}
	c.Mounts = nil
	for _, v := range want.GetVolumes() {
		if err := attachOrCreate(w, m, v, want.GetStorage()); err != nil {
			return err
		}
		c.Mounts = append(c.Mounts, appplan.MountOf(v))
	}
	return nil
}

// attachOrCreate attaches a volume for a machine's app, and creates it if it does not exist.
func attachOrCreate(w standard.Write, m *catalogv1.Machine, v *argonv1.AppVolume, storage *argonv1.Storage) error {
	if err := volumes.CheckMountEncrypted(w.State, v); err != nil {
		return err
	}
	if existing, ok := resource.ByName(&w.State.Volumes, v.GetName()); ok {
		return attach(w, m, existing)
	}
	want := volumes.CreateOptions{
		Name: v.GetName(), Size: cmp.Or(v.GetSizeBytes(), appplan.NewVolumeBytes), Replicas: v.GetReplicas(),
		Storage: driver.EncryptedIf(storage.GetEncrypted(), cmp.Or(v.GetStorage(), storage)),
	}
	if v.GetLocal() {
		want.Store, want.Storage = driver.DefaultLocal, driver.Constraints(want.Storage)
	}
	return createDisk(w, m, want)
}

// checkMachineApp validates the configuration of the app that a machine runs.
func checkMachineApp(st *catalog.State, m *catalogv1.Machine) error {
	c, is := m.GetSpec().GetContainer(), subject(m)
	if c.GetSystem() { // See checkSystemSpec.
		return nil
	}
	only := &argonv1.Container{
		Command: c.GetCommand(), Arguments: c.GetArguments(), Environment: c.GetEnvironment(),
		User: c.GetUser(), WorkDir: c.GetWorkDir(), Mounts: c.GetMounts(), Secrets: c.GetSecrets(),
	}
	if slices.ContainsFunc(c.GetSecrets(), (*argonv1.SecretRef).GetWritable) {
		return resource.Invalidf("%s: only apps in containers can have writable secrets", is)
	}
	if c != nil && !proto.Equal(c, only) {
		return resource.Invalidf("%s: only command, arguments, environment, user, "+
			"working directory and secrets can be set; other settings apply only to apps in containers", is)
	}
	var volumes []*argonv1.AppVolume
	for _, mount := range c.GetMounts() {
		volumes = append(volumes, &argonv1.AppVolume{Path: mount.GetPath()})
	}
	if err := cmp.Or(CheckEnvironment(is, c), CheckSecrets(st, is, c, volumes)); err != nil {
		return err
	}
	for _, use := range c.GetSecrets() {
		use.Version = 0
	}
	return nil
}

// checkSameMounts returns an error if two specs differ in more than the sizes and the replica counts of their mounts.
func checkSameMounts(is resource.Object, had, want *argonv1.MachineSpec) error {
	same := func(a, b *argonv1.AppVolume) bool {
		b = proto.CloneOf(b)
		b.SizeBytes, b.Replicas = a.GetSizeBytes(), a.GetReplicas()
		return proto.Equal(a, b)
	}
	if record.IsSystemContainer(had) != record.IsSystemContainer(want) {
		return kindChangeError(is)
	}
	if (had.GetContainer() == nil) != (want.GetContainer() == nil) || !schema.EqualAt(had, want, "container.mounts") ||
		!slices.EqualFunc(had.GetVolumes(), want.GetVolumes(), same) {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: whether the machine runs an app, and the app's mounts, cannot be changed after creation", is)
	}
	return nil
}
