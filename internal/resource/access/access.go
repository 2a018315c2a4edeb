// Package access implements the API operations on projects, users, groups, role bindings and the
// identity provider. Logins and credentials are in package logins, and the meaning of roles is in
// package authz.
package access

import (
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// Service implements the operations of AccessService. It is safe for concurrent use.
type Service struct{ Env *resource.Env }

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

func clusterAdmins(st *catalog.State) (admins []*catalogv1.User) {
	for u := range st.Users.Values() {
		if authz.Active(st, u) && authz.Of(st, u).Cluster == authz.Admin {
			admins = append(admins, u)
		}
	}
	return admins
}

func errLastAdmin(u *catalogv1.User) error {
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
