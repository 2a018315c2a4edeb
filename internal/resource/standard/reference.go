package standard

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file keeps references from dangling. A transaction that adds a reference also writes its target. It therefore
// conflicts with a deletion of the target that has not seen the reference.

// Dangles reports whether the target of a reference is missing.
func Dangles(st *catalog.State, ref schema.Reference) bool {
	return !isBuiltIn(ref) && st.Lookup(ref.Kind, ref.Name) == nil
}

// isBuiltIn reports whether the target of a reference exists even without a record.
func isBuiltIn(ref schema.Reference) bool {
	return ref.Kind == catalog.KindProject && ref.Name == record.DefaultProject
}

// ResolveReferences checks the references that r has and old lacks. old may be nil.
func (w Write) ResolveReferences(old, r schema.Object) error {
	var had []schema.Reference
	if old != nil {
		had = schema.References(old)
	}
	for _, ref := range schema.References(r) {
		if slices.Contains(had, ref) {
			continue
		}
		if target := w.State.Lookup(ref.Kind, ref.Name); target != nil {
			w.Txn.Touch(target)
		} else if !isBuiltIn(ref) {
			return resource.NotFound(ref.Kind, ref.Name)
		}
	}
	return nil
}

// ReleaseReferences prepares the deletion of a record. It drops the references that are declared to go with their
// target, and returns an error that lists the resources which still need the record.
func (w Write) ReleaseReferences(ctx context.Context, kind, name string) error {
	required := schema.Reference{Kind: kind, Name: name}
	dropped := schema.Reference{Kind: kind, Name: name, OnDelete: argonv1.OnDelete_ON_DELETE_DROP}
	users := map[string][]string{}
	for userKind, user := range w.State.Referrers(kind, name) {
		switch refs := schema.References(user); {
		case slices.Contains(refs, required):
			users[userKind] = append(users[userKind], record.QualifiedName(user))
		case slices.Contains(refs, dropped):
			next := proto.CloneOf(user)
			schema.DropReferences(next, func(ref schema.Reference) bool { return ref == dropped })
			w.put(ctx, user, next)
		}
	}
	if len(users) == 0 {
		return nil
	}
	var lists []string
	for _, userKind := range slices.Sorted(maps.Keys(users)) {
		lists = append(lists, describe.Names(schema.Noun(userKind), users[userKind]))
	}
	err := fmt.Errorf("%s %s is used by %s, which must be changed or removed first",
		schema.Noun(kind), name, strings.Join(lists, " and "))
	return resource.NewError(&argonv1.ErrorDetail{Reason: resource.ReasonInUse, Kind: kind, Name: name}, err)
}
