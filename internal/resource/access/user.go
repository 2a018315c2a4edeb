package access

import (
	"cmp"
	"context"
	"maps"
	"regexp"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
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
func TOTPSecretName(u *catalogv1.User) string { return "totp-" + u.GetMeta().GetId() }

// HashPassword validates and hashes a new password.
func HashPassword(ctx context.Context, env *resource.Env, password string) (string, error) {
	if err := authn.CheckPassword(password); err != nil {
		return "", resource.Invalidf("%w", err)
	}
	return env.Hasher.Hash(ctx, password)
}

// UserKind returns the rules of users.
func UserKind() standard.Kind {
	return standard.Rules[*catalogv1.User, *argonv1.User]{
		CheckName: CheckUserName, Validate: validateUser, Plan: planUser, Delete: deleteUser, Admit: keepAnAdmin, Show: showUser,
	}
}

func validateUser(u *catalogv1.User) error { return checkBindings(u.GetSpec().GetRoles()...) }

func planUser(ctx context.Context, w standard.Write, _, u *catalogv1.User) (err error) {
	u.Spec.Groups = distinct(u.GetSpec().GetGroups())
	if u.GetSpec().GetDisabled() {
		EndSessions(w.State, w.Txn, u, "")
	}
	if password := u.GetSpec().GetPassword(); password != "" {
		u.PasswordHash, err = HashPassword(ctx, w.Env, password)
	}
	return err
}

func showUser(st *catalog.State, _ authz.Rights, u *catalogv1.User, out *argonv1.User) bool {
	status := &argonv1.UserStatus{HasPassword: u.GetPasswordHash() != "", TotpEnabled: u.GetTotpEnabled(), Oidc: u.GetOidc()}
	if u.GetOidc() != nil { // Such a user could choose a name in order to get the roles in a document.
		out.Meta.ManagedBy = "the identity provider"
	}
	for _, g := range authz.GroupsOf(st, u) {
		status.Groups = append(status.Groups, g.GetMeta().GetName())
	}
	rights := authz.Of(st, u)
	if rights.Cluster != authz.None {
		status.Roles = append(status.Roles, &argonv1.RoleBinding{Role: rights.Cluster, Cluster: true})
	}
	for _, key := range slices.Sorted(maps.Keys(rights.Projects)) {
		status.Roles = append(status.Roles, &argonv1.RoleBinding{Role: rights.Projects[key], Project: record.ProjectName(key)})
	}
	out.Status = status
	return true
}

// UserView returns the public form of a user, or nil if u is nil.
func UserView(st *catalog.State, u *catalogv1.User) *argonv1.User {
	if u == nil {
		return nil
	}
	return UserKind().Resource(st, authz.Of(st, u), u).(*argonv1.User)
}

// EndSessions deletes a user's sessions and login links, except the credential with the ID keep.
func EndSessions(st *catalog.State, txn *catalog.Txn, u *catalogv1.User, keep string) {
	for id, c := range st.Credentials.All() {
		if c.GetUserId() == u.GetMeta().GetId() && c.GetType() != argonv1.CredentialType_CREDENTIAL_TYPE_API_TOKEN && id != keep {
			txn.Delete(c)
		}
	}
}

func deleteUser(ctx context.Context, w standard.Write, u *catalogv1.User) error {
	secrets.DeleteInternal(w.State, w.Txn, TOTPSecretName(u))
	w.Txn.DeleteReceipts(u.GetMeta().GetId())
	for c := range w.State.Credentials.Values() {
		if c.GetUserId() == u.GetMeta().GetId() {
			w.Txn.Delete(c)
		}
	}
	for c := range w.State.Clients.Values() {
		if c.GetUserId() == u.GetMeta().GetId() && c.GetRevoked() == nil {
			c = proto.CloneOf(c)
			c.Revoked = timestamppb.New(w.Env.Now())
			c.RevokedBy = w.Env.CallerName(ctx)
			w.Txn.Put(c)
		}
	}
	return nil
}

// Account returns the user for whom a call manages credentials: the named user, or the caller if
// name is empty. Only a cluster admin may name another user. For a caller that is not a user, the
// default is AdminUser, which is created on first use.
func Account(ctx context.Context, env *resource.Env, name string) (*catalogv1.User, error) {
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
		err := standard.Create(ctx, env, UserKind(), &argonv1.User{Meta: &argonv1.Meta{Name: name}, Spec: spec})
		if err == nil || resource.ReasonOf(ctx, err) == resource.ReasonExists {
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
