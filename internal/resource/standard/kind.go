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
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// Rules holds the rules of a kind that the schema cannot declare. R is the stored record, and P is the public resource.
// Each function is optional, may run several times for one request, and must have no effect outside its arguments.
type Rules[R, P schema.Object] struct {
	// Default fills in the computed fields of a spec that are empty.
	Default func(context.Context, *catalog.State, R) error
	// Validate checks the rules between the fields of a spec. It also runs on stored records.
	Validate func(R) error
	// Plan checks a valid record against the cluster, and sets its fields outside the spec. old is nil at creation.
	Plan func(ctx context.Context, w Write, old, r R) error
	// Admit checks the whole transaction after a creation, an update or a deletion has been added.
	Admit func(*catalog.State, *catalog.Txn) error
	// Show adds the status to out, which has copies of the meta and the spec of r, and removes what the caller must not
	// see. It reports whether the caller may see the resource at all.
	Show func(ctx context.Context, st *catalog.State, r R, out P) bool
	// Warn returns the warnings for the caller who has written a resource.
	Warn func(P) []string
}

// Kind is the Rules of any kind.
type Kind interface {
	name() string
	setDefaults(ctx context.Context, st *catalog.State, r schema.Object) error
	validate(r schema.Object) error
	plan(ctx context.Context, w Write, old, r schema.Object) error
	admit(w Write) error
	// show returns the resource of a record, or nil if r is nil or the caller may not see it.
	show(ctx context.Context, st *catalog.State, r schema.Object) schema.Object
	warn(shown schema.Object) []string
}

func (Rules[R, P]) name() string { return schema.KindFor[P]() }

func (k Rules[R, P]) setDefaults(ctx context.Context, st *catalog.State, r schema.Object) error {
	if k.Default == nil {
		return nil
	}
	return k.Default(ctx, st, r.(R))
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

func (k Rules[R, P]) admit(w Write) error {
	if k.Admit == nil {
		return nil
	}
	return k.Admit(w.State, w.Txn)
}

func (k Rules[R, P]) show(ctx context.Context, st *catalog.State, r schema.Object) schema.Object {
	if r == nil {
		return nil
	}
	out := schema.Fill(schema.New(k.name()), r.GetMeta(), schema.Spec(r))
	if k.Show != nil && !k.Show(ctx, st, r.(R), out.(P)) {
		return nil
	}
	return out
}

func (k Rules[R, P]) warn(shown schema.Object) []string {
	if k.Warn == nil {
		return nil
	}
	return k.Warn(shown.(P))
}

// Kinds is a list of kinds.
type Kinds []Kind

// Named returns a kind, or an error that lists the kinds.
func (all Kinds) Named(name string) (Kind, error) {
	for _, k := range all {
		if k.name() == name {
			return k, nil
		}
	}
	return nil, resource.Invalidf("unknown kind %.40q (want one of %s)", name, strings.Join(schema.Kinds(), ", "))
}
