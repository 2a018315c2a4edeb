package apply

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"go.yaml.in/yaml/v2"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/reference"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// This file applies every kind that has the standard methods. The document of such a resource has the spec, and the
// writable fields of the meta at its top level.

func standardKind(name string) kind {
	read := func(p *State, ctx context.Context, c Service) error {
		list, err := c.Resources.ListResources(ctx, &argonv1.ListResourcesRequest{Kind: name})
		for _, wrapped := range list.GetResources() {
			r := schema.Unwrap(wrapped)
			p.add(name, r.GetMeta(), r)
			p.addForeignUser(c.Env.CachedState(ctx), object(name, r.GetMeta().GetName()))
		}
		return err
	}
	return kind{
		record: name, request: schema.New(name), changeable: schema.Writable(),
		read: read, write: writeResource, remove: removeResource,
	}
}

// addForeignUser records whether another project uses a resource. A State lacks the resources of other projects.
func (p *State) addForeignUser(st *catalog.State, key resource.Object) {
	for kind, user := range st.Referrers(key.Kind, key.Name) {
		if catalog.OwnedByProjects(kind) && !st.Owns(user) {
			p.usedElsewhere[key] = true
		}
	}
}

// nestMeta converts the fields of a document to those of a resource.
func nestMeta(fields map[string]any) (map[string]any, error) {
	meta := map[string]any{}
	nested := map[string]any{"meta": meta}
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		switch key {
		case "name", "labels", "deletionProtection", "deletion_protection":
			meta[key] = fields[key]
		case "spec":
			nested[key] = fields[key]
		default:
			return nil, fmt.Errorf("%s: unknown field (want one of name, labels, deletionProtection, spec)", key)
		}
	}
	return nested, nil
}

// encodeDocument returns the fields of a document, without the kind.
func encodeDocument(m proto.Message) yaml.MapSlice {
	r, ok := m.(schema.Object)
	if !ok {
		return encodeMessage(m.ProtoReflect())
	}
	meta := r.GetMeta()
	meta = &argonv1.Meta{Name: meta.GetName(), Labels: meta.GetLabels(), DeletionProtection: meta.GetDeletionProtection()}
	spec := yaml.MapItem{Key: "spec", Value: encodeMessage(schema.Spec(r).ProtoReflect())}
	return append(encodeMessage(meta.ProtoReflect()), spec)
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
	mask.Normalize()
	return &argonv1.UpdateResourceRequest{Resource: schema.Wrap(r), UpdateMask: mask}
}

func writeResource(ctx context.Context, c Service, s Step, report *argonv1.ApplyResponse) (err error) {
	var res interface{ GetWarnings() []string }
	switch req := s.mutation().(type) {
	case *argonv1.CreateResourceRequest:
		res, err = mutate(ctx, c, c.Resources.CreateResource, req)
	case *argonv1.UpdateResourceRequest:
		res, err = mutate(ctx, c, c.Resources.UpdateResource, req)
	}
	report.Warnings = append(report.Warnings, res.GetWarnings()...)
	return err
}

func removeResource(ctx context.Context, c Service, r *argonv1.PruneRequest) error {
	req := &argonv1.DeleteResourceRequest{Kind: r.GetKind(), Name: r.GetName(), Revision: r.GetRevision()}
	_, err := mutate(ctx, c, c.Resources.DeleteResource, req)
	return err
}

// references returns the references of a document whose targets must exist.
func (d *Document) references() (list []reference.Reference) {
	if schema.Kind(d.Kind) == nil {
		return reference.All(d.Request)
	}
	for _, r := range schema.References(d.Request) {
		if r.OnDelete != argonv1.OnDelete_ON_DELETE_KEEP {
			list = append(list, reference.Reference{Kind: r.Kind, Name: r.Name, Field: schema.SpecPath})
		}
	}
	return list
}
