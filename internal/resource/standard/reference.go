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
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file keeps references from dangling. A transaction that adds a reference also writes its target. It therefore
// conflicts with a deletion of the target that has not seen the reference.

// resolveReferences checks the references that r has and old lacks, and gives all of them their stored form. old may
// be nil.
func (w Write) resolveReferences(old, r schema.Object) (err error) {
	w.State = w.State.InProjectOf(r)
	known := map[schema.Reference]string{}
	if old != nil {
		for _, stored := range schema.References(old) {
			stored.Field = "" // A reference may move to another field.
			shown := stored
			shown.Name = w.State.TargetName(stored)
			known[stored], known[shown] = stored.Name, stored.Name
		}
	}
	schema.RewriteReferences(r, func(ref schema.Reference) string {
		field := ref.Field
		ref.Field = ""
		stored, ok := known[ref]
		if !ok && err == nil {
			stored, err = w.resolve(ref)
			err = atField(field, err)
		}
		return stored
	})
	return err
}

// resolve returns the stored form of a new reference.
func (w Write) resolve(ref schema.Reference) (string, error) {
	if ref.ByKind() {
		return ref.Name, nil
	}
	target, mayDangle := w.State.Target(ref), ref.OnDelete == argonv1.OnDelete_ON_DELETE_KEEP
	switch {
	case target == nil && mayDangle && w.Restoring:
		return ref.Name, nil
	case target == nil:
		return "", resource.NotFound(ref.Kind, ref.Name)
	case !mayDangle && target.GetMeta().GetRevision() != 0: // A record that is not stored yet cannot be deleted.
		w.Txn.Touch(target)
	}
	if ref.ByID {
		return target.GetMeta().GetId(), nil
	}
	return ref.Name, nil
}

// releaseReferences prepares the deletion of a record. It drops the references that are declared to go with their
// target, and returns an error that lists the resources which still need the record.
func (w Write) releaseReferences(ctx context.Context, kind string, target *argonv1.Meta) error {
	with := func(policy argonv1.OnDelete) func(schema.Reference) bool {
		return func(ref schema.Reference) bool {
			return ref.Kind == kind && ref.OnDelete == policy && (ref.Name == target.GetName() || ref.Name == target.GetId())
		}
	}
	required, dropped := with(argonv1.OnDelete_ON_DELETE_UNSPECIFIED), with(argonv1.OnDelete_ON_DELETE_DROP)
	var users []schema.Object
	for _, user := range w.State.Referrers(kind, target) {
		switch refs := schema.References(user); {
		case slices.ContainsFunc(refs, required):
			users = append(users, user)
		case slices.ContainsFunc(refs, dropped):
			next := proto.CloneOf(user)
			schema.DropReferences(next, dropped)
			next.GetMeta().Generation++
			w.put(ctx, user, next)
		}
	}
	return w.CheckUnused(ctx, kind, target, users)
}

// CheckUnused returns an error that lists the users of a record, if it has any. A kind calls it for the references
// that are declared as ON_DELETE_BY_KIND.
func (w Write) CheckUnused(ctx context.Context, kind string, target *argonv1.Meta, users []schema.Object) error {
	if len(users) == 0 {
		return nil
	}
	err := fmt.Errorf("%s %s is used by %s, which must be changed or removed first",
		schema.Noun(kind), target.GetName(), w.describeUsers(resource.RightsOf(ctx, w.State), users))
	return resource.NewError(&argonv1.ErrorDetail{Reason: resource.ReasonInUse, Kind: kind, Name: target.GetName()}, err)
}

const maxListedUsers = 20

// describeUsers lists records by kind. It names none if the caller may not read them all (A2).
func (w Write) describeUsers(caller authz.Rights, users []schema.Object) string {
	names := map[string][]string{}
	for _, r := range users {
		kind, name := w.State.KnownAs(r)
		if isOwn := catalog.OwnedByProjects(kind) && w.State.Owns(r); !isOwn && caller.Cluster == authz.None {
			return "resources outside the project"
		}
		names[kind] = append(names[kind], name)
	}
	var lists []string
	for _, kind := range slices.Sorted(maps.Keys(names)) {
		slices.Sort(names[kind])
		lists = append(lists, describe.NamesUpTo(maxListedUsers, schema.Noun(kind), slices.Compact(names[kind])))
	}
	return strings.Join(lists, " and ")
}
