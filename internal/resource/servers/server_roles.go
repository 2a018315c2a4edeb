package servers

import (
	"context"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// SetServerRoles sets the roles of a server. Anything that depends on a removed role is moved off
// the server.
func (s Service) SetServerRoles(ctx context.Context, req *argonv1.SetServerRolesRequest) (*argonv1.SetServerRolesResponse, error) {
	name, roles := req.GetName(), req.GetRoles()
	var words []string
	if len(roles) == 0 {
		return nil, resource.Invalidf("server %s: at least one role is required (compute, store or vote)", name)
	}
	for _, r := range roles {
		words = append(words, record.FormatEnum(r))
	}
	view, err := s.changeServer(ctx, req, "server-roles", "roles set to "+strings.Join(words, ", "),
		func(st *catalog.State, server *argonv1.Server) error {
			if server.GetWitness() {
				return resource.Errorf(resource.ReasonUnsuitable,
					"%s is a witness and can only vote: remove it and rejoin it without --witness", subject(name))
			}
			record.SetRoles(server, roles)
			return checkRolesCovered(st, server)
		})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetServerRolesResponse{Server: view}, nil
}

// checkRolesCovered returns an error if a role change would leave the cluster without a server for
// some role, or take the store role from a server with local volumes. next is the server's record
// after the change.
func checkRolesCovered(st *catalog.State, next *argonv1.Server) error {
	after := st.Clone()
	after.Servers.Put(next.GetMeta().GetId(), next)
	for _, role := range []struct {
		what string
		has  func(*argonv1.Server) bool
	}{
		{"runs machines", record.AcceptsWorkloads},
		{"stores volumes", record.AcceptsData},
		{"votes", func(s *argonv1.Server) bool { return record.HasRole(s, record.RoleVote) }},
	} {
		if !slices.ContainsFunc(resource.SortedRecords(&after.Servers), role.has) {
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s is the last server that %s, so it must keep that role", subject(next.GetMeta().GetName()), role.what)
		}
	}
	store := driver.Deployed(st)
	if store.RunsOn(next.GetMeta().GetId()) &&
		(!record.HasRole(next, record.RoleStore) || !record.HasRole(next, record.RoleVote)) {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s needs the store and vote roles to run Ceph for store %s: evacuate it and remove its Ceph disks first",
			subject(next.GetMeta().GetName()), store.Name())
	}
	if record.HasRole(next, record.RoleStore) {
		return nil
	}
	for v := range st.VolumesOn(next.GetMeta().GetId()) {
		if driver.Home(v) == next.GetMeta().GetId() {
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s needs the store role for local volume %s: remove the volume first",
				subject(next.GetMeta().GetName()), record.QualifiedName(v))
		}
	}
	return nil
}
