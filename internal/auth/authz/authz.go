// Package authz decides what a user may do, from the role bindings in the catalog. Its functions
// are pure. Package rpc authenticates callers and enforces the decisions, and package access
// changes the bindings.
package authz

import (
	"fmt"
	"maps"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Role is a set of permissions. A greater role includes all lesser roles.
type Role = argonv1.AccessRole

// The roles, in ascending order.
const (
	None     = argonv1.AccessRole_ACCESS_ROLE_UNSPECIFIED
	Viewer   = argonv1.AccessRole_ACCESS_ROLE_VIEWER
	Operator = argonv1.AccessRole_ACCESS_ROLE_OPERATOR
	Editor   = argonv1.AccessRole_ACCESS_ROLE_EDITOR
	Admin    = argonv1.AccessRole_ACCESS_ROLE_ADMIN
)

// Rights holds a caller's roles. The zero value permits nothing.
type Rights struct {
	// Cluster is the role for the whole cluster. It also applies in every project.
	Cluster Role
	// Projects holds the roles in single projects, by project key.
	Projects map[string]Role
}

// Of returns the rights of a user. A nil or disabled user has none.
func Of(st *catalog.State, u *catalogv1.User) Rights {
	if u == nil || u.GetSpec().GetDisabled() {
		return Rights{}
	}
	r := Rights{Projects: map[string]Role{}}
	r.add(u.GetSpec().GetRoles())
	for _, g := range GroupsOf(st, u) {
		r.add(g.GetSpec().GetRoles())
	}
	return r
}

func (r *Rights) add(bindings []*argonv1.RoleBinding) {
	for _, b := range bindings {
		if key := record.ProjectKey(b.GetProject()); b.GetCluster() {
			r.Cluster = max(r.Cluster, b.GetRole())
		} else {
			r.Projects[key] = max(r.Projects[key], b.GetRole())
		}
	}
}

// GroupsOf returns the groups of a user in name order.
func GroupsOf(st *catalog.State, u *catalogv1.User) (groups []*catalogv1.Group) {
	for g := range catalog.NamedFrom(&st.Groups, "") {
		if IsMember(st, u, g) {
			groups = append(groups, g)
		}
	}
	return groups
}

// IsMember reports whether a user is in a group, directly or through the identity provider. The
// claims of a provider that has been replaced do not count.
func IsMember(st *catalog.State, u *catalogv1.User, g *catalogv1.Group) bool {
	claimed := func(name string) bool { return slices.Contains(u.GetOidc().GetGroups(), name) }
	return slices.Contains(u.GetSpec().GetGroups(), g.GetMeta().GetName()) ||
		HasCurrentIssuer(st, u) && slices.ContainsFunc(g.GetSpec().GetOidcGroups(), claimed)
}

// HasCurrentIssuer reports whether a user belongs to the configured identity provider.
func HasCurrentIssuer(st *catalog.State, u *catalogv1.User) bool {
	return u.GetOidc() != nil && u.GetOidc().GetIssuer() == st.Cluster.GetIdentityProvider().GetIssuer()
}

// Active reports whether a user exists and may authenticate.
func Active(st *catalog.State, u *catalogv1.User) bool {
	return u != nil && !u.GetSpec().GetDisabled() && (u.GetOidc() == nil || HasCurrentIssuer(st, u))
}

// In returns the role in the project with the given key.
func (r Rights) In(project string) Role {
	if project == record.InternalProject {
		return None
	}
	return max(r.Cluster, r.Projects[project])
}

// Highest returns the highest role in any project.
func (r Rights) Highest() Role {
	return slices.Max(append(slices.Collect(maps.Values(r.Projects)), r.Cluster))
}

// Includes reports whether r permits everything that other permits.
func (r Rights) Includes(other Rights) bool {
	for project, role := range other.Projects {
		if r.In(project) < role {
			return false
		}
	}
	return r.Cluster >= other.Cluster
}

// Permits reports whether r satisfies the permission of an RPC that is called in a project. A
// permission without a scope or a role is never satisfied (invariant A1).
func (r Rights) Permits(p *argonv1.Permission, project string) bool {
	var has Role
	switch p.GetScope() {
	case argonv1.AccessScope_ACCESS_SCOPE_SELF:
		return true
	case argonv1.AccessScope_ACCESS_SCOPE_PROJECT:
		has = r.In(project)
	case argonv1.AccessScope_ACCESS_SCOPE_ANY_PROJECT:
		has = r.Highest()
	case argonv1.AccessScope_ACCESS_SCOPE_CLUSTER, argonv1.AccessScope_ACCESS_SCOPE_HOST:
		has = r.Cluster
	}
	return p.GetRole() != None && has >= p.GetRole()
}

// ReadsEvent reports whether the caller may read an event or an audit entry (invariant A2).
func (r Rights) ReadsEvent(st *catalog.State, e *argonv1.Event) bool {
	needs := Viewer
	if e.GetKind() == record.AuditKind {
		needs = Admin
	}
	if r.Cluster >= needs {
		return true
	}
	if !catalog.IsProjectEvent(e) || r.In(e.GetProject()) < needs {
		return false
	}
	// A removed project may have had the same name.
	p := st.ProjectByKey(e.GetProject())
	return e.GetProject() == "" || p != nil && catalog.EventRevision(e) >= p.GetMeta().GetCreatedRevision()
}

// Describe returns a binding in words, such as "editor in project shop" or "cluster admin".
func Describe(b *argonv1.RoleBinding) string {
	if b.GetCluster() {
		return "cluster " + record.FormatEnum(b.GetRole())
	}
	return fmt.Sprintf("%s in project %.63s", record.FormatEnum(b.GetRole()), b.GetProject())
}
