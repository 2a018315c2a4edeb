// Package access implements the API operations on projects, users, groups, role bindings and the
// identity provider. Logins and credentials are in package logins, and the meaning of roles is in
// package authz.
package access

import (
	"context"
	"slices"
	"strings"
	"unicode"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

const maxDescription = 256

// Service implements the operations of AccessService. It is safe for concurrent use.
type Service struct {
	Env    *resource.Env
	Hasher *authn.Hasher
}

// setRequest is implemented by the requests that change a record's spec.
type setRequest[S proto.Message] interface {
	resource.RecordRequest
	GetSpec() S
	GetUpdateMask() *fieldmaskpb.FieldMask
}

// setSpec copies the requested fields to spec.
func setSpec[S proto.Message](kind string, spec S, req setRequest[S]) error {
	paths, from := req.GetUpdateMask().GetPaths(), proto.Clone(req.GetSpec()).ProtoReflect()
	if req.GetUpdateMask() == nil {
		paths = schema.PopulatedPaths(from, "")
	}
	for _, path := range paths {
		if err := schema.SetField(spec.ProtoReflect(), from, path); err != nil {
			return resource.Invalidf("%s %s: %w", kind, req.GetName(), err)
		}
	}
	return nil
}

// editable returns a copy of the record that a request names, after checking the revision.
func editable[R interface {
	comparable
	proto.Message
	record.Named
}](kind string, records *catalog.Records[R], req resource.RecordRequest) (R, error) {
	r, ok := resource.ByName(records, req.GetName())
	if !ok {
		return r, resource.NotFound(kind, req.GetName())
	}
	return proto.CloneOf(r), resource.CheckRevision(kind, r.GetMeta(), req)
}

// CheckText returns an error unless text is one short line.
func CheckText(what, text string) error {
	if len(text) > maxDescription || strings.ContainsFunc(text, unicode.IsControl) {
		return resource.Invalidf("invalid %s (want one line of at most %d bytes)", what, maxDescription)
	}
	return nil
}

// update is like Env.UpdateAndRead, but refuses a change that leaves no cluster admin.
func (s Service) update(ctx context.Context, plan func(*catalog.State, *catalog.Txn) error) (*catalog.State, error) {
	return s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if err := plan(st, txn); err != nil {
			return err
		}
		return keepAnAdmin(st, txn)
	})
}

// keepAnAdmin refuses a transaction that leaves no cluster admin.
func keepAnAdmin(st *catalog.State, txn *catalog.Txn) error {
	next, _ := txn.Preview(st)
	before, after := clusterAdmins(st), clusterAdmins(next)
	if len(after) >= len(before) {
		return nil
	}
	if len(after) == 0 {
		return errLastAdmin(before[0])
	}
	// Conflict with a concurrent change that demotes the remaining admin.
	txn.Touch(after[0])
	for _, g := range authz.GroupsOf(next, after[0]) {
		txn.Touch(g)
	}
	return nil
}

func clusterAdmins(st *catalog.State) (admins []*argonv1.User) {
	for u := range st.Users.Values() {
		if authz.Active(st, u) && authz.Of(st, u).Cluster == authz.Admin {
			admins = append(admins, u)
		}
	}
	return admins
}

func errLastAdmin(u *argonv1.User) error {
	return resource.Errorf(resource.ReasonInUse,
		"%s is the last cluster admin: make another user a cluster admin first",
		resource.Object{Kind: catalog.KindUser, Name: u.GetMeta().GetName()})
}

// distinct removes repeated elements and keeps the order of the rest.
func distinct[E comparable](list []E) []E {
	seen := map[E]bool{}
	return slices.DeleteFunc(list, func(e E) bool {
		repeated := seen[e]
		seen[e] = true
		return repeated
	})
}
