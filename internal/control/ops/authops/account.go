package authops

import (
	"cmp"
	"context"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/authn"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/accessops"
	"github.com/argon-cluster/argon/internal/control/ops/secretops"
)

// localAccount is like accessops.Account, but rejects a user of the identity provider. Such a user
// must not get a way to log in that bypasses the provider.
func (s Auth) localAccount(ctx context.Context, name string) (*argonv1.User, error) {
	u, err := accessops.Account(ctx, s.Parts, name)
	if u.GetOidc() != nil {
		st := s.Parts.CachedState(ctx)
		return nil, ops.Errorf(ops.ReasonUnsuitable, "user %s logs in through the identity provider at %s", u.GetMeta().GetName(), ConsoleURL(st, st.Servers.Get(s.Parts.ServerID)))
	}
	return u, err
}

// confirm requires the current password from a caller who changes their own account, so that a
// stolen session cannot take the account over.
func (s Auth) confirm(ctx context.Context, u *argonv1.User, password string) error {
	caller := ops.CallerFrom(ctx)
	if self := ops.UserOf(s.Parts.CachedState(ctx), caller); self.GetMeta().GetId() != u.GetMeta().GetId() || u.GetPasswordHash() == "" {
		return nil
	}
	buckets := authn.PasswordBuckets(caller.Address, u.GetMeta().GetName())
	if err := s.limit(buckets...); err != nil {
		return err
	}
	if ok, err := s.Hasher.Verify(ctx, u.GetPasswordHash(), password); !ok {
		return cmp.Or(err, error(ops.Errorf(ops.ReasonNotAllowed, "the current password is wrong")))
	}
	s.Limiter.Refund(buckets...)
	return nil
}

// changeAccount changes how a user logs in, and ends the user's other sessions.
func (s Auth) changeAccount(ctx context.Context, name, currentPassword string, change func(*catalog.State, *catalog.Txn, *argonv1.User) error) error {
	confirmed, err := s.localAccount(ctx, name)
	if err != nil {
		return err
	}
	if err := s.confirm(ctx, confirmed, currentPassword); err != nil {
		return err
	}
	_, err = s.Parts.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		u := proto.CloneOf(st.Users.Get(confirmed.GetMeta().GetId()))
		if u == nil || u.GetPasswordHash() != confirmed.GetPasswordHash() {
			return ops.Errorf(ops.ReasonConflict, "user %s was changed concurrently: try again", confirmed.GetMeta().GetName())
		}
		if err := cmp.Or(checkMayDelegate(ctx, st), change(st, txn, u)); err != nil {
			return err
		}
		accessops.EndSessions(st, txn.Put(u), u, callerCredential(ctx, st).GetMeta().GetId())
		return nil
	})
	return err
}

// SetPassword sets a user's password. Replacing a password also revokes the user's API tokens, because
// anyone who knew the old password could have created one.
func (s Auth) SetPassword(ctx context.Context, req *argonv1.SetPasswordRequest) (*argonv1.SetPasswordResponse, error) {
	hash, err := accessops.HashPassword(ctx, s.Hasher, req.GetPassword())
	if err != nil {
		return nil, err
	}
	err = s.changeAccount(ctx, req.GetUser(), req.GetCurrentPassword(), func(st *catalog.State, txn *catalog.Txn, u *argonv1.User) error {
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
func (s Auth) BeginTotp(ctx context.Context, req *argonv1.BeginTotpRequest) (*argonv1.BeginTotpResponse, error) {
	u, err := s.localAccount(ctx, req.GetUser())
	if err != nil {
		return nil, err
	}
	return authn.NewTOTP(s.Parts.CachedState(ctx).Cluster.GetName(), u.GetMeta().GetName())
}

// SetTotp enables TOTP once the caller has shown that the authenticator works, or disables it.
func (s Auth) SetTotp(ctx context.Context, req *argonv1.SetTotpRequest) (*argonv1.SetTotpResponse, error) {
	const maxSecret = 128
	step, ok := authn.VerifyTOTP(req.GetSecret(), req.GetCode(), 0, s.Parts.Now())
	if req.GetSecret() != "" && !ok || len(req.GetSecret()) > maxSecret {
		return nil, ops.Invalidf("the TOTP code does not match the secret: check the clock of the authenticator")
	}
	err := s.changeAccount(ctx, req.GetUser(), req.GetCurrentPassword(), func(st *catalog.State, txn *catalog.Txn, u *argonv1.User) error {
		if u.TotpEnabled, u.TotpStep = ok, step; ok {
			return secretops.PutInternal(ctx, s.Parts.Secrets, st, txn, accessops.TOTPSecretName(u), []byte(req.GetSecret()), s.Parts.Now())
		}
		secretops.DeleteInternal(st, txn, accessops.TOTPSecretName(u))
		return nil
	})
	return &argonv1.SetTotpResponse{}, err
}
