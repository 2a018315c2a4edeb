// Package standard implements the methods that are the same for every kind of resource, and the one path on which a
// spec is written (docs/decisions/0116). It knows no kind. A kind's rules come from the schema and from the kind's own
// package, and package kinds lists those packages.
//
// Every write takes the same steps. The transport has already decoded and authorized the request.
//
//	merge the mask → set defaults → validate → resolve references → the kind's plan → admit → commit one transaction
package standard

import (
	"context"
	"strings"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// Rules holds the rules of a kind that the schema cannot declare. R is the stored record, and P is the public resource.
// Each function is optional, may run several times for one request, and must have no effect outside its arguments (but
// see Report.Effect). The argument old is nil at creation.
type Rules[R, P schema.Object] struct {
	// CheckName replaces the rule that a name is a DNS label.
	CheckName func(string) error
	// Check refuses what this caller may not ask for. It sees the spec without defaults.
	Check func(ctx context.Context, w Write, old, r R) error
	// Default fills in the computed fields of a spec that are empty, and gives values their canonical form.
	Default func(context.Context, *catalog.State, R) error
	// Validate checks the rules between the fields of a spec. It also runs on stored records.
	Validate func(R) error
	// Plan checks a valid record against the cluster, sets its fields outside the spec, and stores its secrets.
	Plan func(ctx context.Context, w Write, old, r R) error
	// Delete checks a deletion, and deletes what the record owns. If it sets the field removing of r, the record stays
	// until the controller has finished the cleanup.
	Delete func(ctx context.Context, w Write, r R) error
	// Admit checks the whole transaction after a creation, an update or a deletion has been added.
	Admit func(*catalog.State, *catalog.Txn) error

	// Show adds the status to out, which has copies of the meta and the spec of r, and removes what the caller must not
	// see. It reports whether the caller may see the resource at all.
	Show func(st *catalog.State, caller authz.Rights, r R, out P) bool
	// Inspect adds the part of the status that costs too much for a list.
	Inspect func(ctx context.Context, env *resource.Env, st *catalog.State, r R, out P)
	// Reveal adds the secret fields that Plan has stored outside the record.
	Reveal func(ctx context.Context, env *resource.Env, st *catalog.State, r R, out P)
	// Warn returns the warnings about a resource that has just been written.
	Warn func(P) []string
}

// Kind is the Rules of any kind. Its methods take the kind's records.
type Kind interface {
	// Name returns the name of the kind.
	Name() string
	// Resource returns the public form of a record, or nil if r is nil or the caller may not see it.
	Resource(st *catalog.State, caller authz.Rights, r schema.Object) schema.Object

	checkName(name string) error
	complete(ctx context.Context, w Write, old, r schema.Object) error
	validate(r schema.Object) error
	plan(ctx context.Context, w Write, old, r schema.Object) error
	delete(ctx context.Context, w Write, r schema.Object) error
	admit(w Write) error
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
	out := schema.Fill(schema.New(k.Name()), r.GetMeta(), schema.Spec(r))
	out.GetMeta().Deleting = isDeleting(r)
	schema.RewriteReferences(out, st.InProjectOf(r).TargetName)
	for _, f := range schema.Fields(out, schema.IsSecret) {
		f.Clear(out)
	}
	if k.Show != nil && !k.Show(st, caller, r.(R), out.(P)) {
		return nil
	}
	return out
}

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

func (k Rules[R, P]) plan(ctx context.Context, w Write, old, r schema.Object) error {
	if k.Plan == nil {
		return nil
	}
	was, _ := old.(R)
	return k.Plan(ctx, w, was, r.(R))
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
