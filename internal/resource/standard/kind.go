// Package standard implements the methods that are the same for every kind of resource, and the one path on which a
// spec is written (docs/decisions/0116). It knows no kind. A kind's rules come from the schema and from the kind's own
// package, and package kinds lists those packages.
//
// Every write takes the same steps. The transport has already decoded and authorized the request.
//
//	merge the mask → set defaults → validate → resolve references → expand → the kind's plan → admit → commit
package standard

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// Rules holds the rules of a kind that the schema cannot declare. R is the stored record, and P is the public resource.
// Each function is optional, may run several times for one request, and must have no effect outside its arguments (but
// see Report.Effect). The argument old is nil at creation.
type Rules[R, P schema.Object] struct {
	// Records yields the resources of the selected project for a kind that the catalog stores as another kind (see
	// catalog.StoredAs). R is then the same type as P, and Expand and Delete must write the stored records.
	Records func(*catalog.State) iter.Seq[R]
	// CheckName replaces the rule that a name is a DNS label.
	CheckName func(string) error
	// Check refuses what this caller may not ask for. It sees the spec without defaults.
	Check func(ctx context.Context, w Write, old, r R) error
	// Default fills in the defaults that the schema cannot declare, and gives values their canonical form.
	Default func(context.Context, *catalog.State, R) error
	// Validate checks the rules between the fields of a spec. It also runs on stored records.
	Validate func(R) error
	// Derive returns the spec of a kind whose records store it in another form. The functions above and Expand see
	// records with that spec. Its references are in their stored form.
	Derive func(*catalog.State, R) proto.Message
	// Expand turns the spec that a client has written into the record to store, and writes the records that the spec
	// also describes. It does not run for Write.Put.
	Expand func(ctx context.Context, w Write, old, r R) error
	// Plan checks a valid record against the cluster, sets its fields outside the spec, and stores its secrets.
	Plan func(ctx context.Context, w Write, old, r R) error
	// Delete checks a deletion, and deletes what the record owns. If r then satisfies resource.IsDeleting, the record
	// stays until the controller has finished the cleanup. Delete also runs for such a record.
	Delete func(ctx context.Context, w Write, r R) error
	// Admit checks the whole transaction after a creation, an update or a deletion has been added.
	Admit func(*catalog.State, *catalog.Txn) error

	// Unlisted reports whether lists omit a record, because it is part of another resource.
	Unlisted func(R) bool
	// View returns the public form of a record, for a kind whose actions return it too. It precedes Show.
	View func(*catalog.State, R) P
	// Show adds the status to out, which has copies of the meta and the spec of r, and removes what the caller must not
	// see. It reports whether the caller may see the resource at all. Without schema.SetConditions, the resource is ready.
	Show func(st *catalog.State, caller authz.Rights, r R, out P) bool
	// Inspect adds the part of the status that costs too much for a list.
	Inspect func(ctx context.Context, env *resource.Env, st *catalog.State, r R, out P)
	// Reveal adds the secret fields that Plan has stored outside the record.
	Reveal func(ctx context.Context, env *resource.Env, st *catalog.State, r R, out P)
	// Warn reports why a valid resource has no effect. The resource is then not ready, and a write returns the warnings.
	Warn func(P) []string
}

// Kind is the Rules of any kind. Its methods take the kind's records.
type Kind interface {
	// Name returns the name of the kind.
	Name() string
	// Resource returns the public form of a record, or nil if r is nil or the caller may not see it.
	Resource(st *catalog.State, caller authz.Rights, r schema.Object) schema.Object

	lookup(st *catalog.State, name string) schema.Object
	byID(st *catalog.State, id string) schema.Object
	from(st *catalog.State, name string) iter.Seq[schema.Object]
	checkName(name string) error
	complete(ctx context.Context, w Write, old, r schema.Object) error
	validate(r schema.Object) error
	derive(st *catalog.State, r schema.Object) schema.Object
	expand(ctx context.Context, w Write, old, r schema.Object) error
	plan(ctx context.Context, w Write, old, r schema.Object) error
	delete(ctx context.Context, w Write, r schema.Object) error
	admit(w Write) error
	lists(r schema.Object) bool
	inspect(ctx context.Context, env *resource.Env, st *catalog.State, r, out schema.Object)
	reveal(ctx context.Context, env *resource.Env, st *catalog.State, r, out schema.Object)
	warn(out schema.Object) []string
}

// Name implements Kind.
func (Rules[R, P]) Name() string { return schema.KindFor[P]() }

// Resource implements Kind.
func (k Rules[R, P]) Resource(st *catalog.State, caller authz.Rights, r schema.Object) schema.Object {
	if r == nil {
		return nil
	}
	out := schema.New(k.Name())
	if k.View != nil {
		out = k.View(st, r.(R))
	} else {
		resource.Present(st, out, r, schema.Spec(r))
	}
	if k.Show != nil && !k.Show(st, caller, r.(R), out.(P)) {
		return nil
	}
	if schema.Condition(out, schema.Ready) == nil {
		schema.SetConditions(out, strings.Join(k.warn(out), "; "), "")
	}
	return out
}

// lookup, byID and from are like the methods of catalog.State.
func (k Rules[R, P]) lookup(st *catalog.State, name string) schema.Object {
	if k.Records == nil {
		return st.Lookup(k.Name(), name)
	}
	return k.search(st, (*argonv1.Meta).GetName, name)
}

func (k Rules[R, P]) byID(st *catalog.State, id string) schema.Object {
	if k.Records == nil {
		return cmp.Or(st.ByID(k.Name(), id), st.Lookup(k.Name(), id)) // Until it is stored, the default project has its name as ID.
	}
	return k.search(st, (*argonv1.Meta).GetId, id)
}

func (k Rules[R, P]) search(st *catalog.State, field func(*argonv1.Meta) string, value string) schema.Object {
	for r := range k.Records(st) {
		if field(r.GetMeta()) == value {
			return r
		}
	}
	return nil
}

func (k Rules[R, P]) from(st *catalog.State, name string) iter.Seq[schema.Object] {
	if k.Records == nil {
		return st.From(k.Name(), name)
	}
	var list []schema.Object
	for _, r := range resource.SortByName(k.Records(st)) {
		if r.GetMeta().GetName() >= name {
			list = append(list, r)
		}
	}
	return slices.Values(list)
}

// Current returns the resource with an ID as a cluster admin sees it, or nil.
func Current(st *catalog.State, k Kind, id string) schema.Object {
	return k.Resource(st, authz.Rights{Cluster: authz.Admin}, k.byID(st, id))
}

func hasRecords(k Kind) bool { return catalog.StoredAs(k.Name()) == k.Name() }

func (k Rules[R, P]) checkName(name string) error {
	if k.CheckName == nil {
		return resource.CheckName(k.Name(), name)
	}
	return k.CheckName(name)
}

func (k Rules[R, P]) complete(ctx context.Context, w Write, old, r schema.Object) (err error) {
	if was, _ := old.(R); k.Check != nil {
		err = k.Check(ctx, w, was, r.(R))
	}
	schema.SetDefaults(schema.Spec(r))
	if err != nil || k.Default == nil {
		return err
	}
	return k.Default(ctx, w.State, r.(R))
}

func (k Rules[R, P]) validate(r schema.Object) error {
	if k.Validate == nil {
		return nil
	}
	return k.Validate(r.(R))
}

// derive returns a record with its spec as clients write it. The result may be r itself.
func (k Rules[R, P]) derive(st *catalog.State, r schema.Object) schema.Object {
	if k.Derive == nil {
		return r
	}
	return schema.Fill(proto.CloneOf(r), r.GetMeta(), k.Derive(st, r.(R)))
}

func (k Rules[R, P]) expand(ctx context.Context, w Write, old, r schema.Object) error {
	if k.Expand == nil {
		return nil
	}
	if k.Derive != nil && old != nil && !proto.Equal(schema.Spec(old), schema.Spec(r)) {
		w.MarkChanged()
	}
	was, _ := old.(R)
	return k.Expand(ctx, w, was, r.(R))
}

func (k Rules[R, P]) lists(r schema.Object) bool { return k.Unlisted == nil || !k.Unlisted(r.(R)) }

func (k Rules[R, P]) plan(ctx context.Context, w Write, old, r schema.Object) error {
	if was, _ := old.(R); k.Plan != nil {
		if err := k.Plan(ctx, w, was, r.(R)); err != nil {
			return err
		}
	}
	for _, f := range schema.Fields(r, schema.IsCreateOnly) {
		if k.Derive == nil { // Otherwise Expand has decided what to store.
			f.Clear(r)
		}
	}
	return nil
}

func (k Rules[R, P]) delete(ctx context.Context, w Write, r schema.Object) error {
	if k.Delete == nil {
		return nil
	}
	return k.Delete(ctx, w, r.(R))
}

func (k Rules[R, P]) admit(w Write) error {
	if k.Admit == nil {
		return nil
	}
	return k.Admit(w.State, w.Txn)
}

func (k Rules[R, P]) inspect(ctx context.Context, env *resource.Env, st *catalog.State, r, out schema.Object) {
	if k.Inspect != nil {
		k.Inspect(ctx, env, st, r.(R), out.(P))
	}
}

func (k Rules[R, P]) reveal(ctx context.Context, env *resource.Env, st *catalog.State, r, out schema.Object) {
	if k.Reveal != nil {
		k.Reveal(ctx, env, st, r.(R), out.(P))
	}
}

func (k Rules[R, P]) warn(out schema.Object) []string {
	if k.Warn == nil {
		return nil
	}
	return k.Warn(out.(P))
}

// Kinds is a list of kinds.
type Kinds []Kind

// Named returns a kind, or an error that lists the kinds.
func (all Kinds) Named(name string) (Kind, error) {
	for _, k := range all {
		if k.Name() == name {
			return k, nil
		}
	}
	return nil, resource.Invalidf("unknown kind %.40q (want one of %s)", name, strings.Join(schema.Kinds(), ", "))
}
