package rpc

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
)

func TestSystemContainerRules(t *testing.T) {
	w := newTenants(t)
	for name, format := range map[string]image.Format{"root": image.RootDisk, "disk": image.Raw} {
		meta := &argonv1.Meta{Id: name, Name: name, Project: "shop"}
		w.must(w.store.Images.Create(t.Context(), &catalogv1.Image{Meta: meta, SourceFormat: string(format), SizeBytes: resource.MiB}))
	}
	editor := w.member("editor", authz.Editor, "shop")
	const container = `{"name": "%s", "spec": {"stopped": true, "container": {"system": true}, %s}}`
	editor.fails("not allowed in project shop", "CreateMachine", container, "ct", `"image": "root"`)
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_CAPABILITIES"]}}`)
	editor.ok("CreateMachine", container, "ct", `"image": "root"`)

	editor.ok("CreateVolume", `{"name": "foreign", "image": "disk"}`)
	for fields, want := range map[string]string{
		`"image": "disk"`:                                      "format root-disk",
		`"volumeIds": ["foreign"]`:                             "volume foreign",
		`"image": "root", "cpuset": "0"`:                       "only to virtual machines",
		`"image": "root", "networks": [{"networkId": "user"}]`: "no user-mode networking",
	} {
		editor.fails(want, "CreateMachine", container, "x", fields)
	}
	editor.ok("CreateVolume", `{"name": "own", "sizeBytes": 1048576}`)
	editor.fails("specified twice", "CreateMachine", container, "x", `"volumeIds": ["own"], "volumes": [{"name": "own", "path": "/a"}]`)
	editor.fails("duplicate new volume", "CreateMachine", container, "x", `"image": "root", "volumes": [{"name": "x", "path": "/a"}]`)
	editor.fails("has no kernel", "CreateMachine", `{"name": "x", "spec": {"image": "root"}}`)
	editor.fails("cannot change between", "UpdateMachine", `{"name": "ct", "updateMask": "spec.container"}`)
	editor.fails("attaching or detaching", "UpdateMachine", `{"name": "ct", "spec": {"volumeIds": ["ct", "foreign"]}}`)
	editor.fails("supports only", "UpdateMachine",
		`{"name": "ct", "updateMask": "spec.container.readOnly", "spec": {"container": {"readOnly": true}}}`)
}
