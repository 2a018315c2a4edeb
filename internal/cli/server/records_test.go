package server

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestServerRole(t *testing.T) {
	for want, roles := range map[string][]argonv1.Role{
		"voter":               record.AllRoles(),
		"voter, vote only":    {record.RoleVote},
		"voter, store only":   {record.RoleVote, record.RoleStore},
		"voter, compute only": {record.RoleVote, record.RoleCompute},
	} {
		s := &argonv1.Server{VoterRole: argonv1.VoterRole_VOTER_ROLE_VOTER, Roles: roles}
		if got := serverRole(&argonv1.ServerView{Server: s}); got != want {
			t.Errorf("%v: got %q, want %q", roles, got, want)
		}
	}
}
