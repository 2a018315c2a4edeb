package standard

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// Write is one attempt to build a transaction. resource.Env.Update then admits and commits it.
type Write struct {
	Env   *resource.Env
	State *catalog.State
	Txn   *catalog.Txn
}

// Create adds a record with the name and the writable fields of from, which is a resource or a record.
func (w Write) Create(ctx context.Context, k Kind, from schema.Object) (schema.Object, error) {
	name := from.GetMeta().GetName()
	if err := resource.CheckName(k.name(), name); err != nil {
		return nil, err
	}
	if w.State.Lookup(k.name(), name) != nil {
		return nil, resource.AlreadyExists(k.name(), name)
	}
	meta := w.State.NewMeta(name)
	if !catalog.OwnedByProjects(k.name()) {
		meta.Project = ""
	}
	meta.Generation = 1
	r := schema.Fill(catalog.NewRecord(k.name()), meta, schema.Spec(from))
	if err := merge(k, r, from, schema.Writable()); err != nil {
		return nil, err
	}
	if err := w.applyRules(ctx, k, nil, r); err != nil {
		return nil, err
	}
	w.Txn.CreateWithSpec(r)
	return r, nil
}

// Update copies the fields at the given paths to the record that has the name of from.
func (w Write) Update(ctx context.Context, k Kind, from schema.Object, paths ...string) (schema.Object, error) {
	old, err := w.find(k, from.GetMeta())
	if err != nil {
		return nil, err
	}
	r := schema.Fill(proto.CloneOf(old), old.GetMeta(), schema.Spec(old))
	if err := merge(k, r, from, paths); err != nil {
		return nil, err
	}
	if err := w.applyRules(ctx, k, old, r); err != nil {
		return nil, err
	}
	w.put(ctx, old, r)
	return r, nil
}

// delete deletes the record that meta names.
func (w Write) delete(ctx context.Context, k Kind, meta *argonv1.Meta) (schema.Object, error) {
	old, err := w.find(k, meta)
	if err != nil {
		return nil, err
	}
	if err := resource.CheckUnprotected(k.name(), old.GetMeta()); err != nil {
		return nil, err
	}
	w.Txn.Delete(old)
	return old, w.ReleaseReferences(ctx, k.name(), meta.GetName())
}

// find returns the record that meta names. It checks the ID and the revision, if meta has them.
func (w Write) find(k Kind, meta *argonv1.Meta) (schema.Object, error) {
	r := w.State.Lookup(k.name(), meta.GetName())
	if r == nil {
		return nil, resource.NotFound(k.name(), meta.GetName())
	}
	if id := meta.GetId(); id != "" && id != r.GetMeta().GetId() {
		is := resource.Object{Kind: k.name(), Name: meta.GetName()}
		return nil, resource.Errorf(resource.ReasonConflict, "%s has another ID: reload it and try again", is)
	}
	return r, resource.CheckRevision(k.name(), r.GetMeta(), meta)
}

// merge copies the fields at the given paths to a record.
func merge(k Kind, r, from schema.Object, paths []string) error {
	if project := from.GetMeta().GetProject(); project != "" && record.ProjectKey(project) != r.GetMeta().GetProject() {
		return invalid(k, r, errors.New("meta.project is output only: the call selects the project"))
	}
	source := schema.Fill(catalog.NewRecord(k.name()), from.GetMeta(), schema.Spec(from))
	for _, path := range paths {
		if !schema.IsWritable(path) {
			return invalid(k, r, fmt.Errorf("cannot write %.80q (want %s)", path, strings.Join(schema.Writable(), ", ")))
		}
		if err := schema.SetField(r.ProtoReflect(), source.ProtoReflect(), path); err != nil {
			return invalid(k, r, err)
		}
	}
	return resource.SetLabels(k.name(), r.GetMeta(), r.GetMeta().GetLabels(), nil)
}

// applyRules holds the steps that creations and updates share. old is nil for a creation.
func (w Write) applyRules(ctx context.Context, k Kind, old, r schema.Object) error {
	if err := Validate(k, r); err != nil {
		return invalid(k, r, err)
	}
	if err := w.resolveReferences(old, r); err != nil {
		return err
	}
	return k.plan(ctx, w, old, r)
}

func (w Write) put(ctx context.Context, old, r schema.Object) {
	if !proto.Equal(schema.Spec(old), schema.Spec(r)) {
		r.GetMeta().Generation++
	}
	w.Env.SetChangedBy(ctx, w.State, r.GetMeta())
	w.Txn.PutWithSpec(r)
}

func invalid(k Kind, r schema.Object, err error) error {
	return resource.Invalidf("%s %s: %w", schema.Noun(k.name()), r.GetMeta().GetName(), err)
}
