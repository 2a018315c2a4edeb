package apply

import (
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
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// This file applies every kind that has the standard methods. The document of such a resource has the spec, and the
// writable fields of the meta at its top level.

func standardKind(name string) kind {
	remove := func(ctx context.Context, c Service, r *argonv1.PruneRequest) error {
		req := &argonv1.DeleteResourceRequest{Kind: name, Name: r.GetName(), Revision: r.GetRevision()}
		_, err := mutate(ctx, c, c.Resources.DeleteResource, req)
		return err
	}
	return kind{record: name, request: schema.New(name), write: writeResource, remove: remove}
}

func (k kind) readResources(p *State, ctx context.Context, c Service) error {
	list, err := c.Resources.ListResources(ctx, &argonv1.ListResourcesRequest{Kind: k.record})
	st := c.Env.CachedState(ctx)
	for _, wrapped := range list.GetResources() {
		r := schema.Unwrap(wrapped)
		switch meta := r.GetMeta(); {
		case meta.GetDeleting(), meta.GetManagedBy() != "":
		case !k.clusterWide() && !st.Owns(r): // The project may use a shared resource, but not define it.
			p.refer(k.name(), meta, meta.GetName())
		default:
			p.add(k.name(), meta, r)
			p.usedElsewhere[object(k.name(), meta.GetName())] = hasForeignUser(st, k.record, meta)
		}
	}
	return err
}

// hasForeignUser reports whether another project uses a resource. A State lacks the resources of other projects.
func hasForeignUser(st *catalog.State, kind string, target *argonv1.Meta) bool {
	for userKind, user := range st.Referrers(kind, target) {
		if catalog.OwnedByProjects(userKind) && !st.Owns(user) {
			return true
		}
	}
	return false
}

// nestFields converts the fields of a document to those of a resource like r. Input-only fields may also be at the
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
	if fields[schema.SpecPath] == nil {
		fields[schema.SpecPath] = map[string]any{}
	}
	spec, _ := fields[schema.SpecPath].(map[string]any)
	for _, f := range schema.Fields(r, schema.IsInputOnly) {
		if f.Path == schema.SpecPath+"."+f.TextName() {
			move(f, spec)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		if key != schema.SpecPath {
			return nil, fmt.Errorf("%s: unknown field (want one of %sspec)", key, known)
		}
	}
	fields["meta"] = meta
	return fields, nil
}

// encodeDocument returns the fields of a document, without the kind.
func encodeDocument(m proto.Message) yaml.MapSlice {
	r, ok := m.(schema.Object)
	if !ok {
		return encodeMessage(m.ProtoReflect())
	}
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
	r := proto.Clone(s.desired).(schema.Object)
	if len(s.changes) == 0 {
		return &argonv1.CreateResourceRequest{Resource: schema.Wrap(r)}
	}
	r.GetMeta().Revision = s.revision
	mask := &fieldmaskpb.FieldMask{}
	for _, c := range s.changes {
		mask.Paths = append(mask.Paths, c.Mask)
	}
	for _, f := range schema.Fields(r, schema.IsSecret) { // A new destination gets only the secrets in the document.
		if f.IsSet(s.Request.(schema.Object)) {
			mask.Paths = append(mask.Paths, f.Path)
		} else {
			f.Clear(r)
		}
	}
	return &argonv1.UpdateResourceRequest{Resource: schema.Wrap(r), UpdateMask: mask}
}

func writeResource(ctx context.Context, c Service, s Step, report *argonv1.ApplyResponse) error {
	req := s.mutation()
	if creation, ok := req.(*argonv1.CreateResourceRequest); ok {
		res, err := mutate(ctx, c, c.Resources.CreateResource, creation)
		report.Warnings = res.GetWarnings()
		return err
	}
	res, err := mutate(ctx, c, c.Resources.UpdateResource, req.(*argonv1.UpdateResourceRequest))
	report.Warnings, report.UpdatedApps = res.GetWarnings(), res.GetUpdatedApps()
	return err
}

// StandardKinds maps the kinds of documents that have the standard methods to their names in the API.
func StandardKinds() map[string]string {
	names := map[string]string{}
	for _, k := range kinds {
		if schema.KindOf(k.request) != "" {
			names[k.name()] = k.record
		}
	}
	return names
}

// Replacement returns the update that replaces all writable fields of a resource with those of the document. The
// update fails if a user has changed the resource since it was read.
func (d *Document) Replacement(old schema.Object) (*argonv1.UpdateResourceRequest, error) {
	if schema.KindOf(d.Request) != schema.KindOf(old) || d.directives.External {
		return nil, fmt.Errorf("%s: the document must define a %s", d.Where, schema.Noun(schema.KindOf(old)))
	}
	r, mask := proto.Clone(d.Request).(schema.Object), &fieldmaskpb.FieldMask{Paths: schema.Writable()}
	meta, was := r.GetMeta(), old.GetMeta()
	meta.Id, meta.Name, meta.Revision = was.GetId(), was.GetName(), was.GetRevision()
	for _, f := range schema.Fields(r, schema.IsSecret) {
		if d.siblingsOf(f)[f.TextName()] != nil { // It may be empty.
			mask.Paths = append(mask.Paths, f.Path)
		}
	}
	return &argonv1.UpdateResourceRequest{Resource: schema.Wrap(r), UpdateMask: mask, NewName: d.Name}, nil
}

// siblingsOf returns the part of d.present for the message that contains a field, or nil.
func (d *Document) siblingsOf(f schema.Field) map[string]any {
	fields, names := d.present, strings.Split(f.Path, ".")
	for _, name := range names[:len(names)-1] {
		fields, _ = fields[name].(map[string]any)
	}
	return fields
}

// setFields returns the matching fields that the document of a standard resource populates.
func (d *Document) setFields(matches func(protoreflect.FieldDescriptor) bool) []schema.Field {
	r, ok := d.Request.(schema.Object)
	if !ok {
		return nil
	}
	return slices.DeleteFunc(schema.Fields(r, matches), func(f schema.Field) bool { return !f.IsSet(r) })
}
