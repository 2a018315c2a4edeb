package rpc

import (
	"context"
	"slices"
	"strings"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// SetServerRoles says what a server is for. What it has of the rest leaves it.
func (s serverService) SetServerRoles(ctx context.Context, req *connect.Request[argonv1.SetServerRolesRequest]) (*connect.Response[argonv1.SetServerRolesResponse], error) {
	name, roles := req.Msg.GetName(), req.Msg.GetRoles()
	var words []string
	if len(roles) == 0 {
		return nil, invalid("server %s: for nothing: give one of compute, store, vote", name)
	}
	for _, r := range roles {
		if !known(r) {
			return nil, invalid("server %s: %s: give compute, store, vote", name, record.Word(r))
		}
		words = append(words, record.Word(r))
	}
	view, err := s.changeServer(ctx, req.Msg, "server-roles", "is for "+strings.Join(words, ", ")+" now", func(st *catalog.State, server *argonv1.Server) error {
		if server.GetWitness() {
			return failure(reasonUnsuitable, "%s is a witness: it only votes; remove it, and have it join again without --witness", resource{"server", name})
		}
		record.SetRoles(server, roles)
		return staysPossible(st, server)
	})
	return answer(&argonv1.SetServerRolesResponse{Server: view}, err)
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
		if !slices.ContainsFunc(sorted(&after.Servers), role.has) {
			return failure(reasonUnsuitable, "%s is the last one that %s", resource{"server", next.GetMeta().GetName()}, role.what)
		}
	}
	if record.HasRole(next, record.RoleStore) {
		return nil
	}
	for v := range st.VolumesOn(next.GetMeta().GetId()) {
		if record.Home(v) == next.GetMeta().GetId() {
			return failure(reasonUnsuitable, "%s has to keep volume %s, which is local to it: remove that first", resource{"server", next.GetMeta().GetName()}, v.GetMeta().GetName())
		}
	}
	return nil
}
