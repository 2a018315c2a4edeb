package access

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// GroupKind returns the rules of groups.
func GroupKind() standard.Kind {
	return standard.Rules[*catalogv1.Group, *argonv1.Group]{Validate: validateGroup, Admit: keepAnAdmin, Show: showGroup}
}

func validateGroup(g *catalogv1.Group) error { return checkBindings(g.GetSpec().GetRoles()...) }

func showGroup(st *catalog.State, _ authz.Rights, g *catalogv1.Group, out *argonv1.Group) bool {
	out.Status = &argonv1.GroupStatus{}
	for u := range catalog.NamedFrom(&st.Users, "") {
		if authz.IsMember(st, u, g) {
			out.Status.Members = append(out.Status.Members, u.GetMeta().GetName())
		}
	}
	return true
}
