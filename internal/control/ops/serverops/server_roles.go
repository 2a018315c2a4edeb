package serverops

import (
	"context"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// SetServerRoles says what a server is for. What it has of the rest leaves it.
func (s Servers) SetServerRoles(ctx context.Context, req *argonv1.SetServerRolesRequest) (*argonv1.SetServerRolesResponse, error) {
	name, roles := req.GetName(), req.GetRoles()
	var words []string
	if len(roles) == 0 {
		return nil, ops.Invalidf("server %s: for nothing: give one of compute, store, vote", name)
	}
	for _, r := range roles {
		if !ops.IsKnownEnum(r) {
			return nil, ops.Invalidf("server %s: %s: give compute, store, vote", name, record.Word(r))
		}
		words = append(words, record.Word(r))
	}
	view, err := s.changeServer(ctx, req, "server-roles", "is for "+strings.Join(words, ", ")+" now", func(st *catalog.State, server *argonv1.Server) error {
		if server.GetWitness() {
			return ops.Errorf(ops.ReasonUnsuitable, "%s is a witness: it only votes; remove it, and have it join again without --witness", ops.Resource{Kind: "server", Name: name})
		}
		record.SetRoles(server, roles)
		return staysPossible(st, server)
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetServerRolesResponse{Server: view}, nil
}

// staysPossible refuses to take from the cluster the last server that is for something. next is
// the server as it would be.
func staysPossible(st *catalog.State, next *argonv1.Server) error {
	after := st.Clone()
	after.Servers.Put(next.GetMeta().GetId(), next)
	for _, role := range []struct {
		what string
		has  func(*argonv1.Server) bool
	}{
		{"runs machines", record.Runs},
		{"keeps volumes", record.Keeps},
		{"votes", func(s *argonv1.Server) bool { return record.HasRole(s, record.RoleVote) }},
	} {
		if !slices.ContainsFunc(ops.SortedRecords(&after.Servers), role.has) {
			return ops.Errorf(ops.ReasonUnsuitable, "%s is the last one that %s", ops.Resource{Kind: "server", Name: next.GetMeta().GetName()}, role.what)
		}
	}
	if record.HasRole(next, record.RoleStore) {
		return nil
	}
	for v := range st.VolumesOn(next.GetMeta().GetId()) {
		if driver.Home(v) == next.GetMeta().GetId() {
			return ops.Errorf(ops.ReasonUnsuitable, "%s has to keep volume %s, which is local to it: remove that first", ops.Resource{Kind: "server", Name: next.GetMeta().GetName()}, v.GetMeta().GetName())
		}
	}
	return nil
}
