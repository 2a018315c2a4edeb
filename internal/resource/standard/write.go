package standard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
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
	// Env is nil in a plan of the controller, which has no caller.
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
	// Deletion holds the options of a deletion. It may be nil.
	Deletion *argonv1.DeleteResourceRequest

	read    int64    // See CheckRevision.
	paths   []string // See Masks.
	changed *bool    // See MarkChanged.
}

// Report holds the parts of a response that a kind's plan supplies.
type Report struct {
	Warnings []string
	// These fields are as in argonv1.UpdateResourceResponse and argonv1.DeleteResourceResponse.
	UpdatedApps                           map[string]uint32
	PendingRestart, KeptVolumes, WaitsFor []string
	// Effect describes a change outside the catalog, which a later failure of the request does not undo. The change
	// must be idempotent, and a dry run must omit it.
	Effect string

	afterCommit []func(context.Context) error
	partial     bool // See Write.MarkPartial.
}

// Warnf adds a warning to the report. Only a kind's plan may call it.
func (w Write) Warnf(format string, args ...any) {
	w.Report.Warnings = append(w.Report.Warnings, fmt.Sprintf(format, args...))
}

// ReportUpdate adds an app's rolling update to the report. Only a kind's plan may call it.
func (w Write) ReportUpdate(app string, revision uint32) {
	if w.Report.UpdatedApps == nil {
		w.Report.UpdatedApps = map[string]uint32{}
	}
	w.Report.UpdatedApps[app] = revision
}

// AfterCommit delays the response until f has returned, for example because a change has taken effect. The cluster must
// not depend on f, which runs only for the calls of a Service. Only a kind's rules may call AfterCommit.
func (w Write) AfterCommit(f func(context.Context) error) {
	w.Report.afterCommit = append(w.Report.afterCommit, f)
}

// MarkPartial declares that a function given to AfterCommit carries out the rest of the request. A retry with the same
// request ID is then planned again, so that it cannot succeed without that rest.
func (w Write) MarkPartial() { w.Report.partial = true }

// Masks reports whether the mask has exactly this path. Otherwise a kind's plan keeps a secret that is absent.
func (w Write) Masks(path string) bool { return slices.Contains(w.paths, path) }

// Sets reports whether an update changes the field at a path, or repeats its value explicitly.
func (w Write) Sets(old, r schema.Object, path string) bool {
	return w.Masks(path) || !schema.EqualAt(old, r, path)
}

// CheckRevision extends the condition of an update to another record that stores a part of the spec. The resource must
// show a revision that is at least that of the other record.
func (w Write) CheckRevision(kind string, other *argonv1.Meta) error {
	return resource.CheckRevision(kind, other, &argonv1.Meta{Revision: w.read})
}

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

// Delete deletes a resource even if it is running or holds data, and waits as a client's request would.
func Delete(ctx context.Context, env *resource.Env, k Kind, name string) error {
	req := &argonv1.DeleteResourceRequest{Kind: k.Name(), Name: name, Force: true, AcceptLoss: true}
	_, err := For(env, k).DeleteResource(ctx, req)
	return err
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
	w = w.begin(schema.Writable())
	if err := w.prepare(ctx, k, nil, r, from); err != nil {
		return err
	}
	return w.finish(ctx, k, nil, r)
}

// Update copies the fields at the given paths to the record that has the name of from. Without paths, it copies the
// populated fields.
func (w Write) Update(ctx context.Context, k Kind, from schema.Object, paths ...string) (id string, err error) {
	return w.update(ctx, k, from, "", paths)
}

// update also renames the record, unless newName is empty.
func (w Write) update(ctx context.Context, k Kind, from schema.Object, newName string, paths []string) (string, error) {
	stored, err := w.find(k, from.GetMeta())
	if err != nil {
		return "", err
	}
	old := k.derive(w.State, stored)
	if resource.IsDeleting(old) {
		return "", errDeleting(k, old)
	}
	r := proto.CloneOf(old)
	if err := w.rename(k, r, newName); err != nil {
		return "", err
	}
	w = w.begin(paths)
	w.read = from.GetMeta().GetRevision()
	if err := w.prepare(ctx, k, old, r, from); err != nil {
		return "", err
	}
	return r.GetMeta().GetId(), w.finish(ctx, k, stored, r)
}

// Put writes a record that an action, such as a clone or a rollback, has built in its stored form. old is the record
// that r replaces, or nil.
func (w Write) Put(ctx context.Context, k Kind, old, r schema.Object) error {
	if old == nil || old.GetMeta() == nil {
		old = nil // It may have been a nil pointer.
	} else {
		r.GetMeta().Generation = old.GetMeta().GetGeneration()
	}
	if err := Validate(k, r); err != nil {
		return invalid(k, r, err)
	}
	if err := w.resolveReferences(old, r); err != nil {
		return err
	}
	w = w.begin(nil)
	if old != nil && !schema.EqualAt(k.derive(w.State, old), k.derive(w.State, r), schema.SpecPath) {
		w.MarkChanged()
	}
	return w.finish(ctx, k, old, r)
}

// Delete deletes the record that meta names, or begins its cleanup.
func (w Write) Delete(ctx context.Context, k Kind, meta *argonv1.Meta) (id string, err error) {
	old, err := w.find(k, meta)
	if err != nil {
		return "", err
	}
	if err := checkDeletionOptions(k, w.Deletion); err != nil {
		return "", err
	}
	if err := resource.CheckUnprotected(k.Name(), old.GetMeta()); err != nil {
		return "", err
	}
	r := proto.CloneOf(old)
	if err := w.releaseReferences(ctx, k.Name(), old.GetMeta()); err != nil {
		return "", err
	}
	if err := k.delete(ctx, w.begin(nil), r); err != nil || !hasRecords(k) {
		return old.GetMeta().GetId(), err
	}
	if resource.IsDeleting(r) {
		w.put(ctx, old, r)
	} else {
		w.Txn.Delete(old)
	}
	return old.GetMeta().GetId(), k.admit(w)
}

// checkDeletionOptions refuses the options that do not apply to a kind.
func checkDeletionOptions(k Kind, req *argonv1.DeleteResourceRequest) error {
	given := map[string]bool{"keep_volumes": req.GetKeepVolumes(), "flatten": req.GetFlatten(), "abandon": req.GetAbandon()}
	for option, isSet := range given {
		if isSet && !slices.Contains(schema.Kind(k.Name()).GetDeleteOptions(), option) {
			return resource.Invalidf("the option %s does not apply to the kind %s", option, k.Name())
		}
	}
	return nil
}

// begin returns the Write that the rules get for one record.
func (w Write) begin(paths []string) Write {
	w.Report, w.paths, w.changed = cmp.Or(w.Report, &Report{}), paths, new(bool)
	return w
}

// prepare takes the steps that creations and updates share. It modifies r. old is nil for a creation.
func (w Write) prepare(ctx context.Context, k Kind, old, r, from schema.Object) error {
	if err := w.complete(ctx, k, old, r, from); err != nil {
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
	return k.expand(ctx, w, old, r)
}

// complete merges a request into r, and sets the defaults.
func (w Write) complete(ctx context.Context, k Kind, old, r, from schema.Object) error {
	if err := merge(r, from, w.paths); err != nil {
		return invalid(k, r, err)
	}
	schema.OmitEmpty(schema.Spec(r))
	if err := w.copySecrets(ctx, k, r); err != nil {
		return err
	}
	if old != nil {
		keepOmitted(old, r, w.paths)
	}
	return k.complete(ctx, w, old, r)
}

// finish plans and adds the write of a record in its stored form.
func (w Write) finish(ctx context.Context, k Kind, old, r schema.Object) error {
	if err := k.plan(ctx, w, old, r); err != nil || !hasRecords(k) {
		return err
	}
	if old == nil || *w.changed || !proto.Equal(schema.Spec(old), schema.Spec(r)) {
		r.GetMeta().Generation++
	}
	if old == nil {
		w.Txn.CreateUnchecked(r)
	} else {
		w.put(ctx, old, r)
	}
	return k.admit(w)
}

// checkChange applies the rules that the schema declares for updates.
func checkChange(k Kind, old, r schema.Object) error {
	if old == nil {
		return nil
	}
	for _, f := range schema.Fields(r, schema.IsImmutable) {
		if !f.Equal(old, r) {
			return atField(f.Path, fmt.Errorf("%s cannot be changed: create another %s", f.Path, schema.Noun(k.Name())))
		}
	}
	for _, f := range schema.Fields(r, schema.IsCreateOnly) {
		if f.IsSet(r) && !f.Equal(old, r) {
			return atField(f.Path, fmt.Errorf("%s applies only to a new %s", f.Path, schema.Noun(k.Name())))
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
	switch other := k.lookup(w.State, name); {
	case resource.IsDeleting(other):
		return errDeleting(k, other)
	case other != nil:
		return atField(schema.NamePath, resource.AlreadyExists(k.Name(), name))
	}
	return atField(schema.NamePath, k.checkName(name))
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
	r := k.lookup(w.State, meta.GetName())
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

// merge copies the fields at the given paths, or else the populated fields, to a record.
func merge(r, from schema.Object, paths []string) error {
	if project := from.GetMeta().GetProject(); project != "" && record.ProjectKey(project) != r.GetMeta().GetProject() {
		return errors.New("meta.project is output only: the call selects the project")
	}
	if len(paths) == 0 {
		outputOnly := func(path string) bool { return !schema.IsWritable(path) }
		paths = slices.DeleteFunc(schema.PopulatedPaths(from.ProtoReflect(), ""), outputOnly)
	}
	labels := maps.Clone(r.GetMeta().GetLabels())
	source := schema.Fill(proto.CloneOf(r), from.GetMeta(), schema.Spec(from)) // SetField needs the record's type.
	for _, path := range paths {
		if !schema.IsWritable(path) {
			return fmt.Errorf("cannot write %.80q (want %s)", path, strings.Join(schema.Writable(), ", "))
		}
		if key, ok := schema.LabelKey(path); ok {
			copyLabel(r.GetMeta(), from.GetMeta(), key)
		} else if err := schema.SetField(r.ProtoReflect(), source.ProtoReflect(), path); err != nil {
			return err
		}
	}
	meta := r.GetMeta()
	meta.InheritedLabels = slices.DeleteFunc(meta.InheritedLabels, func(key string) bool {
		value, kept := meta.GetLabels()[key]
		return !kept || value != labels[key] || slices.Contains(paths, schema.LabelPath(key))
	})
	return atField(schema.LabelsPath, resource.CheckLabels(meta.GetLabels()))
}

// copyLabel sets or removes one label.
func copyLabel(to, from *argonv1.Meta, key string) {
	delete(to.Labels, key)
	if value, ok := from.GetLabels()[key]; ok {
		proto.Merge(to, &argonv1.Meta{Labels: map[string]string{key: value}})
	}
}

func (w Write) put(ctx context.Context, old, r schema.Object) {
	if proto.Equal(old, r) {
		return // The revisions that other clients hold stay valid.
	}
	if w.Env != nil && schema.EqualAt(old, r, "meta.last_change") { // A restore has named its own user.
		w.Env.SetChangedBy(ctx, w.State, r.GetMeta())
	}
	if old.GetMeta().GetRevision() == 0 { // The default project has no record before its first change.
		w.Txn.CreateUnchecked(r)
	} else {
		w.Txn.PutUnchecked(r, old)
	}
}

func invalid(k Kind, r schema.Object, err error) error {
	if _, complete := errors.AsType[*resource.Error](err); complete {
		return err
	}
	name := r.GetMeta().GetName()
	err = fmt.Errorf("%s %s: %w", schema.Noun(k.Name()), name, err)
	return resource.NewError(&argonv1.ErrorDetail{Reason: resource.ReasonInvalid, Kind: k.Name(), Name: name}, err)
}

func errDeleting(k Kind, r schema.Object) error {
	is := resource.Object{Kind: k.Name(), Name: r.GetMeta().GetName()}
	return resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", is).
		Suggest(resource.Remedy(resource.ActionShow, is.Kind, is.Name))
}
