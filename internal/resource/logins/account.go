package logins

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/secrets"
)

// localAccount is like access.Account, but rejects a user of the identity provider. Such a user
// must not get a way to log in that bypasses the provider.
func (s Service) localAccount(ctx context.Context, name string) (*catalogv1.User, error) {
	u, err := access.Account(ctx, s.Env, name)
	if u.GetOidc() != nil {
		st := s.Env.CachedState(ctx)
		return nil, resource.Errorf(resource.ReasonUnsuitable, "user %s logs in through the identity provider at %s",
			u.GetMeta().GetName(), ConsoleURL(st, st.Servers.Get(s.Env.ServerID)))
	}
	return u, err
}

// confirm requires the current password from a caller who changes their own account, so that a
// stolen session cannot take the account over.
func (s Service) confirm(ctx context.Context, u *catalogv1.User, password string) error {
	caller := resource.CallerFrom(ctx)
	if self := resource.UserOf(s.Env.CachedState(ctx), caller); self.GetMeta().GetId() != u.GetMeta().GetId() || u.GetPasswordHash() == "" {
		return nil
	}
	buckets := authn.PasswordBuckets(caller.Address, u.GetMeta().GetName())
	if err := s.limit(buckets...); err != nil {
		return err
	}
	if ok, err := s.Env.Hasher.Verify(ctx, u.GetPasswordHash(), password); !ok {
		return cmp.Or(err, error(resource.Errorf(resource.ReasonNotAllowed, "the current password is wrong")))
	}
	s.Limiter.Refund(buckets...)
	return nil
}

// changeAccount changes how a user logs in, and ends the user's other sessions.
func (s Service) changeAccount(
	ctx context.Context, name, currentPassword string, change func(*catalog.State, *catalog.Txn, *catalogv1.User) error,
) error {
	confirmed, err := s.localAccount(ctx, name)
	if err != nil {
		return err
	}
	if err := s.confirm(ctx, confirmed, currentPassword); err != nil {
		return err
	}
	_, err = s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		u := proto.CloneOf(st.Users.Get(confirmed.GetMeta().GetId()))
		if u == nil || u.GetPasswordHash() != confirmed.GetPasswordHash() {
			return resource.Errorf(resource.ReasonConflict, "user %s was changed concurrently: try again", confirmed.GetMeta().GetName())
		}
		if err := checkMayDelegate(ctx, st); err != nil {
			return err
		}
		if err := change(st, txn, u); err != nil {
			return err
		}
		access.EndSessions(st, txn.Put(u), u, callerCredential(ctx, st).GetMeta().GetId())
		return nil
	})
	return err
}

// SetPassword sets a user's password. Replacing a password also revokes the user's API tokens, because
// anyone who knew the old password could have created one.
func (s Service) SetPassword(ctx context.Context, req *argonv1.SetPasswordRequest) (*argonv1.SetPasswordResponse, error) {
	hash, err := access.HashPassword(ctx, s.Env, req.GetPassword())
	if err != nil {
		return nil, err
	}
	err = s.changeAccount(ctx, req.GetUser(), req.GetCurrentPassword(), func(st *catalog.State, txn *catalog.Txn, u *catalogv1.User) error {
		for c := range st.Credentials.Values() {
			if u.GetPasswordHash() != "" && c.GetUserId() == u.GetMeta().GetId() && c.GetType() == typeToken {
				txn.Delete(c)
			}
		}
		u.PasswordHash = hash
		return nil
	})
	return &argonv1.SetPasswordResponse{}, err
}

// BeginTotp generates a TOTP secret without storing it.
func (s Service) BeginTotp(ctx context.Context, req *argonv1.BeginTotpRequest) (*argonv1.BeginTotpResponse, error) {
	u, err := s.localAccount(ctx, req.GetUser())
	if err != nil {
		return nil, err
	}
	return authn.NewTOTP(s.Env.CachedState(ctx).Cluster.GetName(), u.GetMeta().GetName())
}

// SetTotp enables TOTP once the caller has shown that the authenticator works, or disables it.
func (s Service) SetTotp(ctx context.Context, req *argonv1.SetTotpRequest) (*argonv1.SetTotpResponse, error) {
	const maxSecret = 128
	step, ok := authn.VerifyTOTP(req.GetSecret(), req.GetCode(), 0, s.Env.Now())
	if req.GetSecret() != "" && !ok || len(req.GetSecret()) > maxSecret {
		return nil, resource.Invalidf("the TOTP code does not match the secret: check the clock of the authenticator")
	}
	err := s.changeAccount(ctx, req.GetUser(), req.GetCurrentPassword(), func(st *catalog.State, txn *catalog.Txn, u *catalogv1.User) error {
		if u.TotpEnabled, u.TotpStep = ok, step; ok {
			return secrets.PutInternal(ctx, s.Env.Secrets, st, txn, access.TOTPSecretName(u), []byte(req.GetSecret()), s.Env.Now())
		}
		secrets.DeleteInternal(st, txn, access.TOTPSecretName(u))
		return nil
	})
	return &argonv1.SetTotpResponse{}, err
}
