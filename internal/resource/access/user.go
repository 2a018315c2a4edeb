package access

import (
	"cmp"
	"context"
	"errors"
	"regexp"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// AdminUser is the user as whom the admin socket creates login links, tokens and certificates.
const AdminUser = "admin"

var userNamePattern = regexp.MustCompile(`^[a-z0-9][a-z0-9._@-]{0,62}$`)

// CheckUserName returns an error unless name is a valid user name.
func CheckUserName(name string) error {
	if !userNamePattern.MatchString(name) {
		return resource.Invalidf("invalid user name %.70q: use 1 to 63 of a-z, 0-9 and ._@-, starting with a letter or a digit", name)
	}
	return nil
}

// TOTPSecretName returns the name of the internal secret that holds a user's TOTP key.
func TOTPSecretName(u *argonv1.User) string { return "totp-" + u.GetMeta().GetId() }

// HashPassword validates and hashes a new password.
func HashPassword(ctx context.Context, h *authn.Hasher, password string) (string, error) {
	if err := authn.CheckPassword(password); err != nil {
		return "", resource.Invalidf("%w", err)
	}
	return h.Hash(ctx, password)
}

// CreateUser creates a local user.
func (s Service) CreateUser(ctx context.Context, req *argonv1.CreateUserRequest) (*argonv1.CreateUserResponse, error) {
	name, hash := req.GetName(), ""
	err := CheckUserName(name)
	if err == nil && req.GetPassword() != "" {
		hash, err = HashPassword(ctx, s.Hasher, req.GetPassword())
	}
	if err != nil {
		return nil, err
	}
	st, err := s.update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if catalog.Named(&st.Users, name) != nil {
			return resource.AlreadyExists(catalog.KindUser, name)
		}
		u := &argonv1.User{
			Meta: &argonv1.Meta{Name: name}, Spec: cmp.Or(proto.CloneOf(req.GetSpec()), &argonv1.UserSpec{}),
			PasswordHash: hash,
		}
		return PlanCreateUser(st, txn, u)
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.CreateUserResponse{User: UserView(st, catalog.Named(&st.Users, name))}, nil
}

func planUser(st *catalog.State, txn *catalog.Txn, spec *argonv1.UserSpec) error {
	spec.Groups = distinct(spec.GetGroups())
	if err := (standard.Write{State: st, Txn: txn}).ResolveReferences(nil, &argonv1.User{Spec: spec}); err != nil {
		return err
	}
	return cmp.Or(CheckText("display name", spec.GetDisplayName()), checkBindings(spec.GetRoles()...))
}

// ListUsers returns the users in name order.
func (s Service) ListUsers(ctx context.Context, req *argonv1.ListUsersRequest) (*argonv1.ListUsersResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(req, resource.ByNames(&st.Users, req.GetNamePrefix()), func(*argonv1.User) bool { return true })
	return &argonv1.ListUsersResponse{Users: resource.MapViews(st, list, UserView), NextPageToken: next}, err
}

// GetUser returns one user.
func (s Service) GetUser(ctx context.Context, req *argonv1.GetUserRequest) (*argonv1.GetUserResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	u, ok := resource.ByName(&st.Users, req.GetName())
	if !ok {
		return nil, resource.NotFound(catalog.KindUser, req.GetName())
	}
	return &argonv1.GetUserResponse{User: UserView(st, u)}, nil
}

// SetUser changes a user. Disabling a user ends the user's sessions, and suspends the user's API
// tokens and certificates.
func (s Service) SetUser(ctx context.Context, req *argonv1.SetUserRequest) (*argonv1.SetUserResponse, error) {
	st, err := s.update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		u, err := editable(catalog.KindUser, &st.Users, req)
		if err != nil {
			return err
		}
		if err := cmp.Or(setSpec(catalog.KindUser, u.GetSpec(), req), planUser(st, txn, u.GetSpec())); err != nil {
			return err
		}
		if u.GetSpec().GetDisabled() {
			EndSessions(st, txn, u, "")
		}
		s.Env.SetChangedBy(ctx, st, u.GetMeta())
		txn.Put(u)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetUserResponse{User: UserView(st, catalog.Named(&st.Users, req.GetName()))}, nil
}

// EndSessions deletes a user's sessions and login links, except the credential with the ID keep.
func EndSessions(st *catalog.State, txn *catalog.Txn, u *argonv1.User, keep string) {
	for id, c := range st.Credentials.All() {
		if c.GetUserId() == u.GetMeta().GetId() && c.GetType() != argonv1.CredentialType_CREDENTIAL_TYPE_API_TOKEN && id != keep {
			txn.Delete(c)
		}
	}
}

// RemoveUser removes a user and revokes all of the user's credentials.
func (s Service) RemoveUser(ctx context.Context, req *argonv1.RemoveUserRequest) (*argonv1.RemoveUserResponse, error) {
	_, err := s.update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		u, err := editable(catalog.KindUser, &st.Users, req)
		if err != nil {
			return err
		}
		secrets.DeleteInternal(st, txn.Delete(u), TOTPSecretName(u))
		txn.DeleteReceipts(u.GetMeta().GetId())
		for c := range st.Credentials.Values() {
			if c.GetUserId() == u.GetMeta().GetId() {
				txn.Delete(c)
			}
		}
		for c := range st.Clients.Values() {
			if c.GetUserId() == u.GetMeta().GetId() && c.GetRevoked() == nil {
				c = proto.CloneOf(c)
				c.Revoked, c.RevokedBy = timestamppb.New(s.Env.Now()),
					resource.CallerName(st, s.Env.EntryServer(ctx), resource.CallerFrom(ctx))
				txn.Put(c)
			}
		}
		return nil
	})
	return &argonv1.RemoveUserResponse{}, err
}

// Account returns the user for whom a call manages credentials: the named user, or the caller if
// name is empty. Only a cluster admin may name another user. For a caller that is not a user, the
// default is AdminUser, which is created on first use.
func Account(ctx context.Context, env *resource.Env, name string) (*argonv1.User, error) {
	st, err := env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	self := resource.UserOf(st, resource.CallerFrom(ctx))
	if self != nil && (name == "" || name == self.GetMeta().GetName()) {
		return self, nil
	}
	if !resource.IsClusterAdmin(ctx, st) {
		return nil, resource.Errorf(resource.ReasonNotAllowed, "only a cluster admin may manage the credentials of another user")
	}
	if name = cmp.Or(name, AdminUser); name == AdminUser && self == nil && catalog.Named(&st.Users, name) == nil {
		spec := &argonv1.UserSpec{Roles: []*argonv1.RoleBinding{{Role: authz.Admin, Cluster: true}}}
		err := env.Update(ctx, func(_ *catalog.State, txn *catalog.Txn) error {
			txn.Create(&argonv1.User{Meta: &argonv1.Meta{Name: name}, Spec: spec})
			return nil
		})
		if err == nil || errors.Is(err, catalog.ErrExists) {
			st, err = env.CurrentState(ctx)
		}
		if err != nil {
			return nil, err
		}
	}
	u, ok := resource.ByName(&st.Users, name)
	if !ok {
		return nil, resource.NotFound(catalog.KindUser, name)
	}
	return u, nil
}

// PlanCreateUser validates the spec of a new user, and adds the user to a transaction.
func PlanCreateUser(st *catalog.State, txn *catalog.Txn, u *argonv1.User) error {
	if err := planUser(st, txn, u.GetSpec()); err != nil {
		return err
	}
	txn.Create(u)
	return nil
}
