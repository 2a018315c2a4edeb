package standard

import (
	"cmp"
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
	// Restoring accepts missing targets in the references that may outlive their targets anyway, and omits the
	// resources that a creation would bring along.
	Restoring bool
	// DryRun is set if the transaction will not be committed.
	DryRun bool
	// Report may be nil. A kind's plan always gets one.
	Report *Report

	paths   []string // See Masks.
	changed *bool    // See MarkChanged.
}

// Report holds the parts of a response that a kind's plan supplies.
type Report struct {
	Warnings []string
	// UpdatedApps is as in argonv1.UpdateResourceResponse.
	UpdatedApps map[string]uint32
	// Effect describes a change outside the catalog, which a later failure of the request does not undo. The change
	// must be idempotent, and a dry run must omit it.
	Effect string
}

// Warnf adds a warning to the report. Only a kind's plan may call it.
func (w Write) Warnf(format string, args ...any) {
	w.Report.Warnings = append(w.Report.Warnings, fmt.Sprintf(format, args...))
}

// Masks reports whether the mask has exactly this path. Otherwise a kind's plan keeps a secret that is absent.
func (w Write) Masks(path string) bool { return slices.Contains(w.paths, path) }

// MarkChanged lets a kind's plan report a change of the spec that the record's spec does not show: a new secret.
func (w Write) MarkChanged() { *w.changed = true }

// In returns a Write that adds to the same transaction in another project.
func (w Write) In(project string) Write {
	w.State = w.State.In(project)
	return w
}

// Create is like Write.Create, in a transaction of its own.
func Create(ctx context.Context, env *resource.Env, k Kind, from schema.Object) error {
	return env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		_, err := Write{Env: env, State: st, Txn: txn}.Create(ctx, k, from)
		return err
	})
}

// Delete is like Write.Delete, in a transaction of its own.
func Delete(ctx context.Context, env *resource.Env, k Kind, name string) error {
	return env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		_, err := Write{Env: env, State: st, Txn: txn}.Delete(ctx, k, &argonv1.Meta{Name: name})
		return err
	})
}

// Create adds a record with the name and the writable fields of from, which is a resource or a record.
func (w Write) Create(ctx context.Context, k Kind, from schema.Object) (id string, err error) {
	r := w.State.NewRecord(k.Name(), from.GetMeta().GetName())
	return r.GetMeta().GetId(), w.create(ctx, k, r, from)
}

// Insert is like Create for a record whose other fields are kept, as is its ID if it has one. It completes r.
func (w Write) Insert(ctx context.Context, k Kind, r schema.Object) error {
	from, empty := proto.CloneOf(r), w.State.NewRecord(k.Name(), r.GetMeta().GetName())
	empty.GetMeta().Id = cmp.Or(r.GetMeta().GetId(), empty.GetMeta().GetId())
	return w.create(ctx, k, schema.Fill(r, empty.GetMeta(), schema.Spec(empty)), from)
}

func (w Write) create(ctx context.Context, k Kind, r, from schema.Object) error {
	if err := w.checkNewName(k, r.GetMeta().GetName()); err != nil {
		return err
	}
	if err := w.prepare(ctx, k, nil, r, from, schema.Writable()); err != nil {
		return err
	}
	w.Txn.CreateUnchecked(r)
	return k.admit(w)
}

// Update copies the fields at the given paths to the record that has the name of from. Without paths, it copies the
// populated fields.
func (w Write) Update(ctx context.Context, k Kind, from schema.Object, paths ...string) (id string, err error) {
	return w.update(ctx, k, from, "", paths)
}

// update also renames the record, unless newName is empty.
func (w Write) update(ctx context.Context, k Kind, from schema.Object, newName string, paths []string) (string, error) {
	old, err := w.find(k, from.GetMeta())
	if err != nil {
		return "", err
	}
	if isDeleting(old) {
		return "", errDeleting(k, old)
	}
	if len(paths) == 0 {
		outputOnly := func(path string) bool { return !schema.IsWritable(path) }
		paths = slices.DeleteFunc(schema.PopulatedPaths(from.ProtoReflect(), ""), outputOnly)
	}
	r := proto.CloneOf(old)
	if err := w.rename(k, r, newName); err != nil {
		return "", err
	}
	if err := w.prepare(ctx, k, old, r, from, paths); err != nil {
		return "", err
	}
	w.put(ctx, old, r)
	return r.GetMeta().GetId(), k.admit(w)
}

// Delete deletes the record that meta names, or begins its cleanup.
func (w Write) Delete(ctx context.Context, k Kind, meta *argonv1.Meta) (id string, err error) {
	old, err := w.find(k, meta)
	if err != nil {
		return "", err
	}
	if isDeleting(old) {
		return old.GetMeta().GetId(), nil
	}
	if err := resource.CheckUnprotected(k.Name(), old.GetMeta()); err != nil {
		return "", err
	}
	r := proto.CloneOf(old)
	if err := w.releaseReferences(ctx, k.Name(), old.GetMeta()); err != nil {
		return "", err
	}
	if err := k.delete(ctx, w, r); err != nil {
		return "", err
	}
	if isDeleting(r) {
		w.put(ctx, old, r)
	} else {
		w.Txn.Delete(old)
	}
	return old.GetMeta().GetId(), k.admit(w)
}

// prepare takes the steps that creations and updates share. It modifies r. old is nil for a creation.
func (w Write) prepare(ctx context.Context, k Kind, old, r, from schema.Object, paths []string) error {
	w.Report, w.paths, w.changed = cmp.Or(w.Report, &Report{}), paths, new(bool)
	if err := merge(r, from, paths); err != nil {
		return invalid(k, r, err)
	}
	if err := w.copySecrets(ctx, k, r); err != nil {
		return err
	}
	if old != nil {
		keepOmitted(old, r, paths)
	}
	if err := k.complete(ctx, w, old, r); err != nil {
		return err
	}
	if err := Validate(k, r); err != nil {
		return invalid(k, r, err)
	}
	if err := w.resolveReferences(old, r); err != nil {
		return err
	}
	if err := checkChange(k, old, r); err != nil {
		return invalid(k, r, err)
	}
	if err := k.plan(ctx, w, old, r); err != nil {
		return err
	}
	for _, f := range schema.Fields(r, schema.IsCreateOnly) {
		f.Clear(r)
	}
	if old == nil || *w.changed || !proto.Equal(schema.Spec(old), schema.Spec(r)) {
		r.GetMeta().Generation++
	}
	return nil
}

// checkChange applies the rules that the schema declares for updates.
func checkChange(k Kind, old, r schema.Object) error {
	if old == nil {
		return nil
	}
	for _, f := range schema.Fields(r, schema.IsImmutable) {
		if !f.Equal(old, r) {
			return fmt.Errorf("%s cannot be changed: create another %s", f.Path, schema.Noun(k.Name()))
		}
	}
	for _, f := range schema.Fields(r, schema.IsCreateOnly) {
		if f.IsSet(r) {
			return fmt.Errorf("%s applies only to a new %s", f.Path, schema.Noun(k.Name()))
		}
	}
	return nil
}

// keepOmitted restores the values that a client could not read or did not choose, unless the mask names them.
func keepOmitted(old, r schema.Object, paths []string) {
	for _, f := range append(schema.Fields(r, schema.IsSecret), schema.Fields(r, schema.IsComputed)...) {
		if !slices.Contains(paths, f.Path) {
			f.Inherit(r, old)
		}
	}
}

func (w Write) checkNewName(k Kind, name string) error {
	switch other := w.State.Lookup(k.Name(), name); {
	case isDeleting(other):
		return errDeleting(k, other)
	case other != nil:
		return resource.AlreadyExists(k.Name(), name)
	}
	return k.checkName(name)
}

func (w Write) rename(k Kind, r schema.Object, name string) error {
	switch {
	case name == "" || name == r.GetMeta().GetName():
		return nil
	case !schema.Kind(k.Name()).GetRenamable():
		return invalid(k, r, errors.New("the name cannot be changed"))
	}
	r.GetMeta().Name = name
	return w.checkNewName(k, name)
}

// find returns the record that meta names. It checks the ID and the revision, if meta has them.
func (w Write) find(k Kind, meta *argonv1.Meta) (schema.Object, error) {
	r := w.State.Lookup(k.Name(), meta.GetName())
	if r == nil {
		return nil, resource.NotFound(k.Name(), meta.GetName())
	}
	is := resource.Object{Kind: k.Name(), Name: meta.GetName()}
	if catalog.OwnedByProjects(k.Name()) && !w.State.Owns(r) {
		return nil, resource.Errorf(resource.ReasonNotAllowed, "%s is shared by another project: change it there", is)
	}
	if id := meta.GetId(); id != "" && id != r.GetMeta().GetId() || meta.GetRevision() > w.State.Revision {
		return nil, resource.Errorf(resource.ReasonConflict, "%s has another ID or revision: reload it and try again", is)
	}
	return r, resource.CheckRevision(k.Name(), r.GetMeta(), meta)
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
	w.Env.SetChangedBy(ctx, w.State, r.GetMeta())
	if old.GetMeta().GetRevision() == 0 { // The default project has no record before its first change.
		w.Txn.CreateUnchecked(r)
	} else {
		w.Txn.PutUnchecked(r, old)
	}
}

func invalid(k Kind, r schema.Object, err error) error {
	name := r.GetMeta().GetName()
	err = fmt.Errorf("%s %s: %w", schema.Noun(k.Name()), name, err)
	return resource.NewError(&argonv1.ErrorDetail{Reason: resource.ReasonInvalid, Kind: k.Name(), Name: name}, err)
}

// isDeleting reports whether a record remains only for its cleanup. r may be nil.
func isDeleting(r schema.Object) bool {
	pending, ok := r.(interface{ GetRemoving() bool })
	return ok && pending.GetRemoving()
}

func errDeleting(k Kind, r schema.Object) error {
	is := resource.Object{Kind: k.Name(), Name: r.GetMeta().GetName()}
	return resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", is).
		Suggest(resource.Remedy(resource.ActionShow, is.Kind, is.Name))
}
