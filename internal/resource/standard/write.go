package standard

import (
	"context"
	"errors"
	"fmt"
	"slices"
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
func (w Write) Create(ctx context.Context, k Kind, from schema.Object) (id string, err error) {
	name := from.GetMeta().GetName()
	if err := resource.CheckName(k.name(), name); err != nil {
		return "", err
	}
	if w.State.Lookup(k.name(), name) != nil {
		return "", resource.AlreadyExists(k.name(), name)
	}
	r := w.State.NewRecord(k.name(), name)
	if err := w.prepare(ctx, k, nil, r, from, schema.Writable()); err != nil {
		return "", err
	}
	r.GetMeta().Generation = 1
	w.Txn.CreateUnchecked(r)
	return r.GetMeta().GetId(), k.admit(w)
}

// Update copies the fields at the given paths to the record that has the name of from. Without paths, it copies the
// populated fields.
func (w Write) Update(ctx context.Context, k Kind, from schema.Object, paths ...string) (id string, err error) {
	old, err := w.find(k, from.GetMeta())
	if err != nil {
		return "", err
	}
	if len(paths) == 0 {
		outputOnly := func(path string) bool { return !schema.IsWritable(path) }
		paths = slices.DeleteFunc(schema.PopulatedPaths(from.ProtoReflect(), ""), outputOnly)
	}
	r := proto.CloneOf(old)
	if err := w.prepare(ctx, k, old, r, from, paths); err != nil {
		return "", err
	}
	w.put(ctx, old, r)
	return r.GetMeta().GetId(), k.admit(w)
}

// delete deletes the record that meta names.
func (w Write) delete(ctx context.Context, k Kind, meta *argonv1.Meta) (id string, err error) {
	old, err := w.find(k, meta)
	if err != nil {
		return "", err
	}
	if err := resource.CheckUnprotected(k.name(), old.GetMeta()); err != nil {
		return "", err
	}
	if err := w.ReleaseReferences(ctx, k.name(), meta.GetName()); err != nil {
		return "", err
	}
	w.Txn.Delete(old)
	return old.GetMeta().GetId(), k.admit(w)
}

// prepare takes the steps that creations and updates share. It modifies r. old is nil for a creation.
func (w Write) prepare(ctx context.Context, k Kind, old, r, from schema.Object, paths []string) error {
	if err := merge(r, from, paths); err != nil {
		return invalid(k, r, err)
	}
	if err := k.setDefaults(ctx, w.State, r); err != nil {
		return err
	}
	if err := Validate(k, r); err != nil {
		return invalid(k, r, err)
	}
	if err := w.ResolveReferences(old, r); err != nil {
		return err
	}
	return k.plan(ctx, w, old, r)
}

// find returns the record that meta names. It checks the ID and the revision, if meta has them.
func (w Write) find(k Kind, meta *argonv1.Meta) (schema.Object, error) {
	r := w.State.Lookup(k.name(), meta.GetName())
	if r == nil {
		return nil, resource.NotFound(k.name(), meta.GetName())
	}
	if id := meta.GetId(); id != "" && id != r.GetMeta().GetId() || meta.GetRevision() > w.State.Revision {
		is := resource.Object{Kind: k.name(), Name: meta.GetName()}
		return nil, resource.Errorf(resource.ReasonConflict, "%s has another ID or revision: reload it and try again", is)
	}
	return r, resource.CheckRevision(k.name(), r.GetMeta(), meta)
}

// merge copies the fields at the given paths to a record.
func merge(r, from schema.Object, paths []string) error {
	if project := from.GetMeta().GetProject(); project != "" && record.ProjectKey(project) != r.GetMeta().GetProject() {
		return errors.New("meta.project is output only: the call selects the project")
	}
	source := schema.Fill(proto.CloneOf(r), from.GetMeta(), schema.Spec(from)) // SetField needs the record's type.
	for _, path := range paths {
		if !schema.IsWritable(path) {
			return fmt.Errorf("cannot write %.80q (want %s)", path, strings.Join(schema.Writable(), ", "))
		}
		if err := schema.SetField(r.ProtoReflect(), source.ProtoReflect(), path); err != nil {
			return err
		}
	}
	return resource.CheckLabels(r.GetMeta().GetLabels())
}

func (w Write) put(ctx context.Context, old, r schema.Object) {
	if proto.Equal(old, r) {
		return // The revisions that other clients hold stay valid.
	}
	if !proto.Equal(schema.Spec(old), schema.Spec(r)) {
		r.GetMeta().Generation++
	}
	w.Env.SetChangedBy(ctx, w.State, r.GetMeta())
	w.Txn.PutUnchecked(r)
}

func invalid(k Kind, r schema.Object, err error) error {
	return resource.Invalidf("%s %s: %w", schema.Noun(k.name()), r.GetMeta().GetName(), err)
}
