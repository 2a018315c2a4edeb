// Package logins implements the API operations that log users in and manage their passwords,
// second factors, sessions and API tokens. The cryptography is in package authn.
package logins

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/clusters"
	"github.com/argon-cluster/argon/internal/resource/secrets"
)

// Service implements the operations of AuthService. It is safe for concurrent use.
type Service struct {
	Env     *resource.Env
	Limiter *authn.Limiter
}

// errTOTPRequired ends a login whose password is correct but which has no TOTP code.
var errTOTPRequired = errors.New("TOTP code required")

// proof identifies the user of a login. It runs in the transaction that creates the session, so
// that it can consume a one-time credential. It must add the user to the transaction, which makes
// the login conflict with a concurrent password reset.
type proof func(*catalog.State, *catalog.Txn) (*catalogv1.User, error)

// GetLoginOptions returns what a client needs before it logs in.
func (s Service) GetLoginOptions(ctx context.Context, _ *argonv1.GetLoginOptionsRequest) (*argonv1.GetLoginOptionsResponse, error) {
	c := s.Env.CachedState(ctx).Cluster
	return &argonv1.GetLoginOptionsResponse{
		ClusterName: c.GetName(), Oidc: c.GetIdentityProvider() != nil, CaCertificatePem: record.CABundle(c),
	}, nil
}

// Login verifies a password, a login link or an OIDC grant, and creates a session.
func (s Service) Login(ctx context.Context, req *argonv1.LoginRequest) (*argonv1.LoginResponse, error) {
	address := resource.CallerFrom(ctx).Address
	buckets := []authn.Bucket{authn.SourceBucket(address)}
	if login := req.GetPassword(); login != nil {
		login.User = strings.ToLower(strings.TrimSpace(login.GetUser()))
		buckets = authn.PasswordBuckets(address, login.GetUser())
	}
	if err := s.limit(buckets...); err != nil {
		return nil, err
	}
	res, err := s.login(ctx, req)
	switch {
	case errors.Is(err, errTOTPRequired):
		res = &argonv1.LoginResponse{TotpRequired: true}
	case errors.Is(err, authn.ErrPending):
		res = &argonv1.LoginResponse{Pending: true}
	case err != nil:
		return nil, err
	}
	s.Limiter.Refund(buckets...)
	return res, nil
}

func (s Service) limit(buckets ...authn.Bucket) error {
	if wait := s.Limiter.Take(s.Env.Now(), buckets...); wait > 0 {
		return resource.Errorf(resource.ReasonRateLimited, "too many login attempts: try again in %v",
			wait.Truncate(time.Second)+time.Second)
	}
	return nil
}

func (s Service) login(ctx context.Context, req *argonv1.LoginRequest) (*argonv1.LoginResponse, error) {
	prove, method, err := s.verify(ctx, req)
	if err != nil {
		return nil, err
	}
	res := &argonv1.LoginResponse{}
	_, err = s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		u, err := prove(st, txn)
		if err != nil {
			return err
		}
		if !authz.Active(st, u) {
			return resource.Errorf(resource.ReasonLoginFailed, "user %s is disabled", u.GetMeta().GetName())
		}
		c := &argonv1.Credential{Type: typeSession, Description: method}
		ttl := sessionTTL
		if end := authn.FindCredential(st, req.GetLinkToken()).GetSessionExpires(); end != nil {
			ttl = end.AsTime().Sub(s.Env.Now())
		}
		res.Token, err = s.issue(ctx, st, txn, u, c, ttl)
		res.Expires, res.User, res.Servers = c.GetExpires(), access.UserView(st, u), trustedServers(st)
		return err
	})
	return res, err
}

// verify does the slow part of a login, and returns the name of the method for the session list.
func (s Service) verify(ctx context.Context, req *argonv1.LoginRequest) (prove proof, method string, err error) {
	switch req.GetMethod().(type) {
	case *argonv1.LoginRequest_Password:
		prove, err = s.verifyPassword(ctx, req.GetPassword())
		return prove, "password", err
	case *argonv1.LoginRequest_LinkToken:
		return s.consumeLink(req.GetLinkToken()), "login link", nil
	case *argonv1.LoginRequest_Oidc, *argonv1.LoginRequest_DeviceCode:
		prove, err = s.verifyGrant(ctx, req)
		return prove, "OIDC", err
	}
	return nil, "", resource.Invalidf("a login needs a password, a link token or an OIDC grant")
}

func errWrongPassword() error {
	return resource.Errorf(resource.ReasonLoginFailed, "wrong user name or password")
}

func (s Service) verifyPassword(ctx context.Context, login *argonv1.PasswordLogin) (proof, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	verified := catalog.Named(&st.Users, login.GetUser())
	if ok, err := s.Env.Hasher.Verify(ctx, verified.GetPasswordHash(), login.GetPassword()); !ok {
		return nil, cmp.Or(err, errWrongPassword())
	}
	return func(st *catalog.State, txn *catalog.Txn) (*catalogv1.User, error) {
		u := proto.CloneOf(st.Users.Get(verified.GetMeta().GetId()))
		if u.GetPasswordHash() != verified.GetPasswordHash() {
			return nil, errWrongPassword()
		}
		if u.GetTotpEnabled() {
			if err := s.consumeCode(ctx, st, u, login.GetTotpCode()); err != nil {
				return nil, err
			}
		}
		txn.Put(u)
		return u, nil
	}, nil
}

// consumeCode verifies a TOTP code and records its time step in u.
func (s Service) consumeCode(ctx context.Context, st *catalog.State, u *catalogv1.User, code string) error {
	if code == "" {
		return errTOTPRequired
	}
	bucket := authn.TOTPBucket(u.GetMeta().GetId())
	if err := s.limit(bucket); err != nil {
		return err
	}
	key, err := secrets.OpenInternal(ctx, s.Env.Secrets, st, access.TOTPSecretName(u))
	if err != nil {
		return err
	}
	step, ok := authn.VerifyTOTP(string(key), code, u.GetTotpStep(), s.Env.Now())
	if !ok {
		return resource.Errorf(resource.ReasonLoginFailed, "the TOTP code is wrong or has already been used: wait for the next code")
	}
	s.Limiter.Refund(bucket)
	u.TotpStep = step
	return nil
}

func (s Service) consumeLink(token string) proof {
	return func(st *catalog.State, txn *catalog.Txn) (*catalogv1.User, error) {
		link := authn.FindCredential(st, token)
		u := st.Users.Get(link.GetUserId())
		if link.GetType() != typeLink || authn.Expired(link, s.Env.Now()) || u == nil {
			return nil, resource.Errorf(resource.ReasonLoginFailed, "the login link has expired or has already been used")
		}
		txn.Delete(link).Put(u)
		return u, nil
	}
}

// trustedServers returns the API addresses of the servers that have the vote role. Any other server
// could steal a bearer token that it receives.
func trustedServers(st *catalog.State) (addresses []string) {
	for _, s := range resource.SortedRecords(&st.Servers) {
		if !record.Confined(s) {
			addresses = append(addresses, clusters.APIAddress(s))
		}
	}
	return addresses
}

// Logout deletes the caller's session.
func (s Service) Logout(ctx context.Context, _ *argonv1.LogoutRequest) (*argonv1.LogoutResponse, error) {
	_, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		c := callerCredential(ctx, st)
		if c.GetType() != typeSession {
			return resource.Errorf(resource.ReasonUnsuitable, "this call was not made in a session, so there is no session to end")
		}
		txn.Delete(c)
		return nil
	})
	return &argonv1.LogoutResponse{}, err
}

// WhoAmI describes the caller. It works without a quorum, so that the console can show an outage.
func (s Service) WhoAmI(ctx context.Context, _ *argonv1.WhoAmIRequest) (*argonv1.WhoAmIResponse, error) {
	st := s.Env.CachedState(ctx)
	rights := resource.RightsOf(ctx, st)
	return &argonv1.WhoAmIResponse{
		User: access.UserView(st, resource.UserOf(st, resource.CallerFrom(ctx))), ClusterRole: rights.Cluster,
		Projects: access.ProjectRoles(st, rights), Credential: credentialView(st, callerCredential(ctx, st)),
	}, nil
}
