package access

import (
	"context"
	"net/url"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/secrets"
)

// clientSecretName names the internal secret with which Argon authenticates to the provider.
const clientSecretName = "oidc-client"

// Provider connects to the configured identity provider.
func Provider(ctx context.Context, env *resource.Env) (*authn.Provider, error) {
	st, err := env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	if st.Cluster.GetIdentityProvider() == nil {
		return nil, resource.Errorf(resource.ReasonUnsuitable,
			"the cluster has no identity provider: log in with a user name and a password")
	}
	clientSecret, err := secrets.OpenInternal(ctx, env.Secrets, st, clientSecretName)
	if err != nil {
		return nil, err
	}
	provider, err := authn.Discover(ctx, st.Cluster.GetIdentityProvider(), string(clientSecret))
	if err != nil {
		return nil, resource.Errorf(resource.ReasonUnavailable, "%w; try again later, or log in with a password", err)
	}
	return provider, nil
}

// GetIdentityProvider returns the OpenID Connect settings, without the client secret.
func (s Service) GetIdentityProvider(
	ctx context.Context, _ *argonv1.GetIdentityProviderRequest,
) (*argonv1.GetIdentityProviderResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	return &argonv1.GetIdentityProviderResponse{Provider: st.Cluster.GetIdentityProvider()}, nil
}

// SetIdentityProvider configures or disables OpenID Connect. The users of a previous issuer lose
// their access.
func (s Service) SetIdentityProvider(
	ctx context.Context, req *argonv1.SetIdentityProviderRequest,
) (*argonv1.SetIdentityProviderResponse, error) {
	settings := req.GetProvider()
	if err := checkProvider(ctx, req); err != nil {
		return nil, err
	}
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, next := st.Cluster.GetIdentityProvider(), st.Clone()
		next.Cluster = &argonv1.Cluster{IdentityProvider: settings}
		if admins := clusterAdmins(st); len(admins) > 0 && len(clusterAdmins(next)) == 0 {
			return errLastAdmin(admins[0])
		}
		if _, err := txn.ChangeCluster(ctx, func(c *argonv1.Cluster) { c.IdentityProvider = settings }); err != nil {
			return resource.QuorumError(ctx, err)
		}
		switch {
		case req.GetClientSecret() != "":
			return secrets.PutInternal(ctx, s.Env.Secrets, st, txn, clientSecretName, []byte(req.GetClientSecret()), s.Env.Now())
		case old.GetIssuer() != settings.GetIssuer() || old.GetClientId() != settings.GetClientId():
			secrets.DeleteInternal(st, txn, clientSecretName)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	_, err = s.Env.CurrentState(ctx) // Wait until this server enforces the change.
	return &argonv1.SetIdentityProviderResponse{Provider: settings}, err
}

func checkProvider(ctx context.Context, req *argonv1.SetIdentityProviderRequest) error {
	settings := req.GetProvider()
	switch issuer, err := url.Parse(settings.GetIssuer()); {
	case settings == nil && req.GetClientSecret() == "":
		return nil
	case err != nil || issuer.Scheme != "https" || issuer.Host == "" || issuer.User != nil:
		return resource.Invalidf("invalid issuer (want an https URL without credentials)")
	case settings.GetClientId() == "":
		return resource.Invalidf("the identity provider needs a client ID")
	}
	if _, err := authn.Discover(ctx, settings, ""); err != nil {
		return resource.Errorf(resource.ReasonUnsuitable, "%w; the settings were not changed", err)
	}
	return nil
}
