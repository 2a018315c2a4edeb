package apply

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v2"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// This file converts between documents, resources and requests. A document has the spec, and the writable fields of the
// meta at its top level.

// nestFields converts the fields of a document to those of a resource like r. The fields of the spec may also be at the
// top level.
func nestFields(r schema.Object, fields map[string]any) (map[string]any, error) {
	move := func(f protoreflect.FieldDescriptor, to map[string]any) {
		for _, key := range []string{f.JSONName(), f.TextName()} {
			if value, ok := fields[key]; ok && to != nil && to[key] == nil {
				to[key] = value
				delete(fields, key)
			}
		}
	}
	meta, known := map[string]any{}, ""
	for _, f := range schema.MetaFields() {
		move(f, meta)
		known += f.JSONName() + ", "
	}
	if _, given := fields[schema.SpecPath]; !given {
		fields[schema.SpecPath] = map[string]any{}
	}
	spec, _ := fields[schema.SpecPath].(map[string]any)
	specFields := schema.Spec(r).ProtoReflect().Descriptor().Fields()
	for i := range specFields.Len() {
		move(specFields.Get(i), spec)
	}
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		if specFields.ByJSONName(key) != nil && spec != nil {
			return nil, fmt.Errorf("%s is given both in the spec and outside it", key)
		}
		if key != schema.SpecPath {
			return nil, fmt.Errorf("%s: unknown field (want one of %sspec, or a field of the spec: %s)",
				key, known, strings.Join(names(schema.Spec(r).ProtoReflect().Descriptor()), ", "))
		}
	}
	fields["meta"] = meta
	return fields, nil
}

// encodeDocument returns the fields of a document, without the kind.
func encodeDocument(r schema.Object) yaml.MapSlice {
	var fields yaml.MapSlice
	for _, f := range schema.MetaFields() {
		if meta := r.GetMeta().ProtoReflect(); meta.Has(f) {
			fields = append(fields, yaml.MapItem{Key: f.JSONName(), Value: encodeField(f, meta.Get(f))})
		}
	}
	if spec := encodeMessage(schema.Spec(r).ProtoReflect()); len(spec) > 0 {
		fields = append(fields, yaml.MapItem{Key: schema.SpecPath, Value: spec})
	}
	return fields
}

// mutation returns the request that carries out a step.
func (s Step) mutation() standard.Mutation {
	if len(s.changes) > 0 {
		return s.update()
	}
	r := schema.Wrap(proto.CloneOf(s.desired))
	if v := r.GetVolume(); v.GetMeta().GetLabels()[ComposeVolumeLabel] != "" {
		// The document has no size, so that the volume can be resized later.
		v.Spec.SizeBytes = cmp.Or(v.GetSpec().GetSizeBytes(), appplan.NewVolumeBytes)
	}
	return &argonv1.CreateResourceRequest{Resource: r}
}

func (s Step) update() *argonv1.UpdateResourceRequest {
	r := schema.Fill(schema.New(schema.KindOf(s.desired)), s.desired.GetMeta(), schema.Spec(s.desired))
	r.GetMeta().Revision = s.revision
	mask := &fieldmaskpb.FieldMask{}
	for _, c := range s.changes {
		mask.Paths = append(mask.Paths, cmp.Or(c.Mask, schema.SpecPath))
	}
	for _, key := range r.GetMeta().GetInheritedLabels() {
		if _, listed := s.Request.GetMeta().GetLabels()[key]; listed {
			mask.Paths = append(mask.Paths, schema.LabelPath(key))
		}
	}
	for _, f := range schema.Fields(r, schema.IsSecret) { // A new destination gets only the secrets in the document.
		if f.IsSet(s.Request) && f.IsSet(r) {
			mask.Paths = append(mask.Paths, f.Path)
		} else {
			f.Clear(r)
		}
	}
	for _, use := range schema.Wrap(r).GetApp().GetSpec().GetTemplate().GetContainer().GetSecrets() {
		use.Version = 0 // A file means the latest version, even if the app was rolled back from that version.
		mask.Paths = append(mask.Paths, schema.SpecPath)
	}
	mask.Paths = slices.Compact(mask.Paths)
	return &argonv1.UpdateResourceRequest{Resource: schema.Wrap(r), UpdateMask: mask}
}

// execute carries out a step, and adds its outcome to the report.
func (c Service) execute(ctx context.Context, s Step, report *argonv1.ApplyResponse) error {
	if err := c.pullImage(ctx, s, report); err != nil {
		return err
	}
	if creation, ok := s.mutation().(*argonv1.CreateResourceRequest); ok {
		res, err := mutate(ctx, c, c.Resources.CreateResource, creation)
		report.Warnings = append(report.Warnings, res.GetWarnings()...)
		return err
	}
	res, err := mutate(ctx, c, c.Resources.UpdateResource, s.update())
	report.Warnings = append(report.Warnings, res.GetWarnings()...)
	report.UpdatedApps, report.PendingRestart = res.GetUpdatedApps(), res.GetPendingRestart()
	runsNow := s.appSpec().GetJob().GetSchedule() == "" && !s.appSpec().GetStopped()
	if err == nil && s.isComposeService() && runsNow { // as "docker compose up" does
		_, err = mutate(ctx, c, c.Apps.StartApp, &argonv1.StartAppRequest{Name: s.Name})
	}
	return err
}

// StandardKinds maps the kinds of documents to their names in the API.
func StandardKinds() map[string]string {
	names := map[string]string{}
	for _, k := range kinds {
		names[k.name()] = k.resource
	}
	return names
}

// Replacement returns the update that replaces all writable fields of a resource with those of the document. The
// update fails if a user has changed the resource since it was read.
func (d *Document) Replacement(old schema.Object) (*argonv1.UpdateResourceRequest, error) {
	if schema.KindOf(d.Request) != schema.KindOf(old) || d.directives.External {
		return nil, fmt.Errorf("%s: the document must define a %s", d.Where, schema.Noun(schema.KindOf(old)))
	}
	r, mask := proto.CloneOf(d.Request), &fieldmaskpb.FieldMask{Paths: editedPaths(old, d.Request)}
	meta, was := r.GetMeta(), old.GetMeta()
	meta.Id, meta.Name, meta.Revision = was.GetId(), was.GetName(), was.GetRevision()
	for _, f := range schema.Fields(r, schema.IsSecret) {
		if d.siblingsOf(f)[f.TextName()] != nil { // It may be empty.
			mask.Paths = append(mask.Paths, f.Path)
		}
	}
	return &argonv1.UpdateResourceRequest{Resource: schema.Wrap(r), UpdateMask: mask, NewName: d.Name}, nil
}

// editedPaths omits the unchanged fields of a spec. A revision does not cover those that other records store, such as
// the replica count of a machine's disk.
func editedPaths(old, r schema.Object) []string {
	paths := slices.DeleteFunc(schema.Writable(), func(path string) bool { return path == schema.SpecPath })
	spec := schema.Spec(r).ProtoReflect()
	for i := range spec.Descriptor().Fields().Len() {
		f := spec.Descriptor().Fields().Get(i)
		if path := schema.SpecPath + "." + f.TextName(); !sameAt(old, r, path) && (spec.Has(f) || !schema.IsComputed(f)) {
			paths = append(paths, path)
		}
	}
	return paths
}

// siblingsOf returns the part of d.present for the message that contains a field, or nil.
func (d *Document) siblingsOf(f schema.Field) map[string]any {
	fields, names := d.present, strings.Split(f.Path, ".")
	for _, name := range names[:len(names)-1] {
		fields, _ = fields[name].(map[string]any)
	}
	return fields
}

// setFields returns the matching fields that the document populates.
func (d *Document) setFields(matches func(protoreflect.FieldDescriptor) bool) []schema.Field {
	r := d.Request
	return slices.DeleteFunc(schema.Fields(r, matches), func(f schema.Field) bool { return !f.IsSet(r) })
}
