package apply

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// ignoredFields returns warnings about document fields that will have no effect. These are fields
// that apply only at creation (see createOnly), in documents whose object already exists.
// ignoredFields must be called after State.plan, which resolves the documents' references.
func (p *State) ignoredFields(documents []*Document) (warnings []string) {
	for _, d := range documents {
		var fields creationFields
		switch have := p.resources[d.Object].(type) {
		case *argonv1.CreateVolumeRequest:
			fields = p.volumeCreationFields(d.Request.(*argonv1.CreateVolumeRequest))
		case *argonv1.CreateMachineRequest:
			fields = p.machineCreationFields(have, d.Request.(*argonv1.CreateMachineRequest))
		case schema.Object:
			for _, f := range d.setFields(schema.IsCreateOnly) {
				fields.unknown = append(fields.unknown, f.JSONName())
			}
			if len(d.setFields(schema.NamesSecret)) > 0 { // readSecrets leaves only the names of missing secrets.
				warnings = append(warnings, fmt.Sprintf("%s names a secret that does not exist, so the stored value is kept", d))
			}
		}
		if len(fields.different) > 0 {
			warnings = append(warnings,
				fmt.Sprintf("%s exists, so changes to these creation-only fields are not applied: %s",
					d, strings.Join(fields.different, ", ")))
		}
		if len(fields.unknown) > 0 {
			warnings = append(warnings,
				fmt.Sprintf("%s exists, so these creation-only fields are neither compared nor applied: %s",
					d, strings.Join(fields.unknown, ", ")))
		}
	}
	return warnings
}

// creationFields lists a document's creation-only fields that will not be applied. The "different"
// list holds the fields that differ from the existing object. The "unknown" list holds the fields
// that cannot be compared, because the API does not return their original value.
type creationFields struct{ different, unknown []string }

func addIf(list *[]string, field string, condition bool) {
	if condition && !slices.Contains(*list, field) {
		*list = append(*list, field)
	}
}

func (p *State) volumeCreationFields(want *argonv1.CreateVolumeRequest) (f creationFields) {
	v := p.volumes[want.GetName()]
	addIf(&f.different, "image", p.otherImage(v, want.GetImage()))
	addIf(&f.different, "on", want.GetOn() != "" && want.GetOn() != p.names[object(catalog.KindServer, driver.Home(v))])
	addIf(&f.different, "trust", want.GetTrust() && !record.Trusted(v))
	addIf(&f.unknown, "snapshotVolume", want.GetSnapshotVolume() != "")
	addIf(&f.unknown, "snapshot", want.GetSnapshot() != "")
	return f
}

func (p *State) machineCreationFields(have, want *argonv1.CreateMachineRequest) (f creationFields) {
	var disk *argonv1.Volume // the disk that was created with the machine
	for _, name := range have.GetSpec().GetVolumeIds() {
		if v := p.volumes[name]; v.GetOwnerMachineId() != "" && !p.auxiliary[name] {
			disk = cmp.Or(disk, v)
		}
	}
	addIf(&f.different, "image", p.otherImage(disk, want.GetImage()))
	addIf(&f.different, "storage", otherStorage(disk, want.GetStorage()))
	for _, mount := range want.GetVolumes() {
		v := p.volumes[mount.GetName()]
		addIf(&f.different, "volumes.local", mount.GetLocal() && !driver.Of(v).Local)
		addIf(&f.different, "volumes.storage", otherStorage(v, mount.GetStorage()))
		addIf(&f.unknown, "volumes.fileSystem", mount.GetFileSystem() != "")
	}
	addIf(&f.unknown, "cd", want.GetCd() != "")
	addIf(&f.unknown, "floppy", want.GetFloppy() != "")
	addIf(&f.unknown, "on", want.GetOn() != "")
	addIf(&f.unknown, "spec.cloudInit", want.GetSpec().GetCloudInit() != nil)
	addIf(&f.unknown, "spec.container.imageId", want.GetSpec().GetContainer().GetImageId() != "")
	return f
}

// otherImage reports whether the given image name is non-empty and differs from the image that
// volume v was created from.
func (p *State) otherImage(v *argonv1.Volume, image string) bool {
	return image != "" && (v.GetImageId() == "" || image != p.names[object(catalog.KindImage, v.GetImageId())])
}

// otherStorage reports whether the requested storage constraints (want) differ from those of volume
// v.
func otherStorage(v *argonv1.Volume, want *argonv1.Storage) bool {
	return !driver.Satisfies(v, want)
}
