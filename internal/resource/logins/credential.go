package logins

import (
	"cmp"
	"context"
	"net"
	"strconv"
	"strings"
	"time"
	"unicode"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
)

const (
	typeSession = argonv1.CredentialType_CREDENTIAL_TYPE_SESSION
	typeToken   = argonv1.CredentialType_CREDENTIAL_TYPE_API_TOKEN
	typeLink    = argonv1.CredentialType_CREDENTIAL_TYPE_LOGIN_LINK

	sessionTTL = 12 * time.Hour
	linkTTL    = 10 * time.Minute
	// defaultTokenTTL is also the limit for OIDC users, because Argon does not learn when the
	// provider removes a user.
	defaultTokenTTL = 30 * 24 * time.Hour
	maxTokenTTL     = 365 * 24 * time.Hour

	// maxCredentials limits the credentials of each type that a user has.
	maxCredentials = 50
	// maxPurged limits the expired credentials that one transaction deletes.
	maxPurged = 20
)

// issue completes the credential c for a user, adds it to a transaction, and returns its token. It
// also deletes expired credentials, which therefore need no background task.
func (s Service) issue(
	ctx context.Context, st *catalog.State, txn *catalog.Txn, u *catalogv1.User, c *argonv1.Credential, ttl time.Duration,
) (token string, err error) {
	now := s.Env.Now()
	var expired, own []*argonv1.Credential
	for old := range st.Credentials.Values() {
		if authn.Expired(old, now) {
			expired = append(expired, old)
		} else if old.GetUserId() == u.GetMeta().GetId() && old.GetType() == c.GetType() {
			own = append(own, old)
		}
	}
	if len(own) >= maxCredentials {
		if c.GetType() == typeToken {
			return "", resource.Errorf(resource.ReasonTooMany, "user %s has %d API tokens: remove one first",
				u.GetMeta().GetName(), len(own))
		}
		txn.Delete(own[0])
	}
	for _, old := range expired[:min(len(expired), maxPurged)] {
		txn.Delete(old)
	}
	id := catalog.NewID()
	c.Meta, c.UserId, c.User = &argonv1.Meta{Id: id, Name: strings.ToLower(id)}, u.GetMeta().GetId(), u.GetMeta().GetName()
	c.Expires, c.SourceAddress = timestamppb.New(now.Add(ttl)), resource.CallerFrom(ctx).Address
	token, c.SecretHash = authn.NewToken(id)
	txn.Create(c)
	return token, nil
}

// delegate creates a credential for a caller that is already authenticated.
func (s Service) delegate(ctx context.Context, u *catalogv1.User, c *argonv1.Credential, ttl time.Duration) (token string, err error) {
	_, err = s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		current := st.Users.Get(u.GetMeta().GetId())
		if !authz.Active(st, current) {
			return resource.Errorf(resource.ReasonUnsuitable, "user %s is disabled", u.GetMeta().GetName())
		}
		if err := checkMayDelegate(ctx, st); err != nil {
			return err
		}
		token, err = s.issue(ctx, st, txn.Put(current), current, c, ttl)
		return err
	})
	return token, err
}

// checkMayDelegate prevents an API token from outliving its expiry by creating other credentials. A
// cluster admin is exempt, being able to create users anyway.
func checkMayDelegate(ctx context.Context, st *catalog.State) error {
	if resource.CallerFrom(ctx).Kind == resource.Bearer && callerCredential(ctx, st).GetType() != typeSession &&
		!resource.IsClusterAdmin(ctx, st) {
		return resource.Errorf(resource.ReasonNotAllowed, "an API token cannot create or change credentials").
			Suggest(resource.Remedy(resource.ActionLogIn, "session", ""))
	}
	return nil
}

func callerCredential(ctx context.Context, st *catalog.State) *argonv1.Credential {
	if c := resource.CallerFrom(ctx); c.Kind == resource.Bearer {
		return st.Credentials.Get(c.ID)
	}
	return nil
}

func credentialView(_ *catalog.State, c *argonv1.Credential) *argonv1.Credential {
	if c = proto.CloneOf(c); c != nil {
		c.SecretHash = nil
	}
	return c
}

// CreateLoginLink returns a one-time link. The token is in the URL's fragment, which browsers do not
// send to servers or proxies.
func (s Service) CreateLoginLink(ctx context.Context, req *argonv1.CreateLoginLinkRequest) (*argonv1.CreateLoginLinkResponse, error) {
	u, err := s.localAccount(ctx, req.GetUser())
	if err != nil {
		return nil, err
	}
	link := &argonv1.Credential{Type: typeLink}
	if own := callerCredential(ctx, s.Env.CachedState(ctx)); own.GetType() == typeSession && own.GetUserId() == u.GetMeta().GetId() {
		link.SessionExpires = own.GetExpires()
	}
	token, err := s.delegate(ctx, u, link, linkTTL)
	if err != nil {
		return nil, err
	}
	st := s.Env.CachedState(ctx)
	base := ConsoleURL(st, st.Servers.Get(s.Env.EntryServer(ctx)))
	return &argonv1.CreateLoginLinkResponse{Url: base + "/login#link=" + token, Expires: link.GetExpires(), User: link.GetUser()}, nil
}

// ConsoleURL returns the origin of the web console. It is on the given server unless the cluster has
// a console name or a console IP.
func ConsoleURL(st *catalog.State, s *argonv1.Server) string {
	host := cmp.Or(st.Cluster.GetSettings().GetConsoleName(), st.Cluster.GetSettings().GetConsoleIp(), s.GetAddress())
	return "https://" + net.JoinHostPort(host, strconv.Itoa(int(s.GetApiPort())))
}

// CreateApiToken creates an expiring token that has the roles of its user.
func (s Service) CreateApiToken(ctx context.Context, req *argonv1.CreateApiTokenRequest) (*argonv1.CreateApiTokenResponse, error) {
	if err := checkDescription(req.GetDescription()); err != nil {
		return nil, err
	}
	u, err := access.Account(ctx, s.Env, req.GetUser())
	if err != nil {
		return nil, err
	}
	ttl, limit := cmp.Or(req.GetTtl().AsDuration(), defaultTokenTTL), maxTokenTTL
	if u.GetOidc() != nil {
		limit = defaultTokenTTL
	}
	if ttl < 0 || ttl > limit {
		return nil, resource.Invalidf("invalid API token TTL %v (limit %v)", ttl, limit)
	}
	c := &argonv1.Credential{Type: typeToken, Description: req.GetDescription()}
	token, err := s.delegate(ctx, u, c, ttl)
	return &argonv1.CreateApiTokenResponse{Token: token, Credential: credentialView(nil, c)}, err
}

// manageable returns a filter for the credentials that the caller may list and remove.
func manageable(ctx context.Context, st *catalog.State) func(*argonv1.Credential) bool {
	admin, self := resource.IsClusterAdmin(ctx, st), resource.UserOf(st, resource.CallerFrom(ctx))
	return func(c *argonv1.Credential) bool {
		return c != nil && (admin || c.GetUserId() == self.GetMeta().GetId())
	}
}

// ListCredentials returns the unexpired credentials that the caller may manage, oldest first.
func (s Service) ListCredentials(ctx context.Context, req *argonv1.ListCredentialsRequest) (*argonv1.ListCredentialsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	visible := manageable(ctx, st)
	list, next, err := resource.Page(ctx, req, resource.ByNames(&st.Credentials, ""), func(c *argonv1.Credential) bool {
		return visible(c) && !authn.Expired(c, s.Env.Now()) &&
			c.GetUser() == cmp.Or(req.GetUser(), c.GetUser()) && c.GetType() == cmp.Or(req.GetType(), c.GetType())
	})
	return &argonv1.ListCredentialsResponse{Credentials: resource.MapViews(st, list, credentialView), NextPageToken: next}, err
}

// RemoveCredential revokes a session, an API token or a login link.
func (s Service) RemoveCredential(ctx context.Context, req *argonv1.RemoveCredentialRequest) (*argonv1.RemoveCredentialResponse, error) {
	_, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		c := st.Credentials.Get(strings.ToUpper(req.GetName()))
		if !manageable(ctx, st)(c) {
			return resource.Errorf(resource.ReasonNotFound, "no session or API token has the ID %.26q", req.GetName())
		}
		txn.Delete(c)
		return nil
	})
	return &argonv1.RemoveCredentialResponse{}, err
}

const maxDescription = 256

// checkDescription returns an error unless text is one short line.
func checkDescription(text string) error {
	if len(text) > maxDescription || strings.ContainsFunc(text, unicode.IsControl) {
		return resource.Invalidf("invalid description (want one line of at most %d bytes)", maxDescription)
	}
	return nil
}
