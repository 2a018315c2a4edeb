// Package reference finds and rewrites the references between resources in create requests and backups.
package reference

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Reference is a reference from a request to another resource.
type Reference struct {
	Kind, Name, Field string
}

// referenceFields maps the full name of each field that refers to a resource to the resource's
// kind, unless the schema declares it.
var referenceFields = map[protoreflect.FullName]string{
	"argon.v1.NetworkInterface.network_id":         catalog.KindNetwork,
	"argon.v1.MachineSpec.volume_ids":              catalog.KindVolume,
	"argon.v1.Container.image_id":                  "app image",
	"argon.v1.ShareMount.name":                     "share",
	"argon.v1.ShareSpec.network_id":                catalog.KindNetwork,
	"argon.v1.SecretRef.name":                      catalog.KindSecret,
	"argon.v1.CreateMachineRequest.image":          catalog.KindImage,
	"argon.v1.CreateVolumeRequest.image":           catalog.KindImage,
	"argon.v1.DirectBoot.kernel":                   catalog.KindImage,
	"argon.v1.DirectBoot.initrd":                   catalog.KindImage,
	"argon.v1.CreateMachineRequest.on":             catalog.KindServer,
	"argon.v1.CreateVolumeRequest.on":              catalog.KindServer,
	"argon.v1.CreateVolumeRequest.snapshot_volume": catalog.KindVolume,
}

// All returns the resources that a request refers to.
func All(m proto.Message) (list []Reference) {
	walk(m.ProtoReflect(), "", func(r Reference, _ func(string)) { list = append(list, r) })
	return list
}

// Rename replaces each resource reference in a request with the value that the "names" function
// returns for it. For example, it can turn IDs into names.
func Rename(m proto.Message, names func(Reference) string) {
	walk(m.ProtoReflect(), "", func(r Reference, set func(string)) { set(names(r)) })
}

func walk(m protoreflect.Message, path string, found func(r Reference, set func(string))) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		kind, refers := referenceFields[f.FullName()]
		if declared := schema.RefersTo(f); declared != nil {
			kind, refers = declared.GetKind(), true
		}
		at := path + f.JSONName()
		switch {
		case refers && f.IsList():
			for i := range v.List().Len() {
				found(Reference{kind, v.List().Get(i).String(), at}, func(s string) { v.List().Set(i, protoreflect.ValueOfString(s)) })
			}
		case refers:
			found(Reference{kind, v.String(), at}, func(s string) { m.Set(f, protoreflect.ValueOfString(s)) })
		case f.Message() == nil || f.IsMap():
		case f.IsList():
			for i := range v.List().Len() {
				walk(v.List().Get(i).Message(), at+".", found)
			}
		default:
			walk(v.Message(), at+".", found)
		}
		return true
	})
}
