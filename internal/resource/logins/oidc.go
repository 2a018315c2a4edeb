package logins

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// BeginOidcLogin returns the provider's URL at which a browser logs in. The provider checks that
// the redirect URI is registered.
func (s Service) BeginOidcLogin(ctx context.Context, req *argonv1.BeginOidcLoginRequest) (*argonv1.BeginOidcLoginResponse, error) {
	if err := s.limit(authn.SourceBucket(resource.CallerFrom(ctx).Address)); err != nil {
		return nil, err
	}
	provider, err := access.Provider(ctx, s.Env)
	if err != nil {
		return nil, err
	}
	return provider.Begin(req.GetRedirectUri()), nil
}

// BeginDeviceLogin returns the code that a user enters at the provider to log the CLI in.
func (s Service) BeginDeviceLogin(ctx context.Context, _ *argonv1.BeginDeviceLoginRequest) (*argonv1.BeginDeviceLoginResponse, error) {
	if err := s.limit(authn.SourceBucket(resource.CallerFrom(ctx).Address)); err != nil {
		return nil, err
	}
	provider, err := access.Provider(ctx, s.Env)
	if err != nil {
		return nil, err
	}
	res, err := provider.BeginDevice(ctx)
	if err != nil {
		return nil, providerError(err)
	}
	return res, nil
}

func providerError(err error) error {
	if errors.Is(err, authn.ErrUnreachable) {
		return resource.Errorf(resource.ReasonUnavailable, "%w", err)
	}
	return resource.Errorf(resource.ReasonLoginFailed, "%w", err)
}

func (s Service) verifyGrant(ctx context.Context, req *argonv1.LoginRequest) (proof, error) {
	provider, err := access.Provider(ctx, s.Env)
	if err != nil {
		return nil, err
	}
	var id authn.Identity
	if req.GetOidc() != nil {
		id, err = provider.Exchange(ctx, req.GetOidc())
	} else {
		id, err = provider.PollDevice(ctx, req.GetDeviceCode())
	}
	if err != nil {
		return nil, providerError(err)
	}
	return func(st *catalog.State, txn *catalog.Txn) (*catalogv1.User, error) {
		return recordIdentity(ctx, standard.Write{Env: s.Env, State: st, Txn: txn}, id)
	}, nil
}

// recordIdentity creates or updates the user of a verified identity. Users are matched by issuer and
// subject only, because a user can often choose the other claims at the provider.
func recordIdentity(ctx context.Context, w standard.Write, id authn.Identity) (*catalogv1.User, error) {
	claims := &argonv1.OidcIdentity{Issuer: id.Issuer, Subject: id.Subject, Groups: id.Groups}
	for u := range w.State.Users.Values() {
		if u.GetOidc().GetIssuer() == id.Issuer && u.GetOidc().GetSubject() == id.Subject {
			u = proto.CloneOf(u)
			u.Oidc = claims
			w.Txn.Put(u)
			return u, nil
		}
	}
	u := &catalogv1.User{Meta: &argonv1.Meta{Name: freeUserName(w.State, id)}, Oidc: claims}
	u.Spec = &argonv1.UserSpec{DisplayName: id.DisplayName}
	if standard.Validate(access.UserKind(), u) != nil {
		u.Spec.DisplayName = ""
	}
	return u, w.Insert(ctx, access.UserKind(), u)
}

// freeUserName returns the claimed name if it is valid and free, and a derived name otherwise.
func freeUserName(st *catalog.State, id authn.Identity) string {
	name := strings.ToLower(id.Username)
	switch {
	case access.CheckUserName(name) != nil:
		name = "user"
	case name != access.AdminUser && catalog.Named(&st.Users, name) == nil:
		return name
	}
	return fmt.Sprintf("%.50s-%.4x", name, sha256.Sum256([]byte(id.Issuer+" "+id.Subject)))
}
