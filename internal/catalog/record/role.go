package record

import (
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The roles that a server can have.
const (
	RoleCompute = argonv1.Role_ROLE_COMPUTE
	RoleStore   = argonv1.Role_ROLE_STORE
	RoleVote    = argonv1.Role_ROLE_VOTE
)

// AllRoles returns a new list of all roles.
func AllRoles() []argonv1.Role { return []argonv1.Role{RoleCompute, RoleStore, RoleVote} }

// HasRole reports whether a server has a role. A role must be listed in the record, and a witness
// can have only the vote role. A nil server has no role.
func HasRole(s *argonv1.Server, role argonv1.Role) bool {
	return slices.Contains(s.GetRoles(), role) && (role == RoleVote || !s.GetWitness())
}

// LacksRole reports whether a server exists and does not have a role. Unlike !HasRole, it is false
// for a nil server, such as one that is missing from a partial copy of the catalog.
func LacksRole(s *argonv1.Server, role argonv1.Role) bool { return s != nil && !HasRole(s, role) }

// Roles returns a server's roles in canonical order, without duplicates or unknown values.
func Roles(s *argonv1.Server) []argonv1.Role {
	return slices.DeleteFunc(AllRoles(), func(r argonv1.Role) bool { return !HasRole(s, r) })
}

// SetRoles replaces a server's roles. It stores the canonical form that Roles returns.
func SetRoles(s *argonv1.Server, roles []argonv1.Role) {
	s.Roles = roles
	s.Roles = Roles(s)
}

// SetRole grants or revokes one role and keeps the others.
func SetRole(s *argonv1.Server, role argonv1.Role, granted bool) {
	SetRoles(s, withMember(s.GetRoles(), role, granted))
}

// RoleList formats roles as the --roles flag takes them, such as "compute,store".
func RoleList(roles []argonv1.Role) string {
	words := make([]string, len(roles))
	for i, r := range roles {
		words[i] = FormatEnum(r)
	}
	return strings.Join(words, ",")
}
