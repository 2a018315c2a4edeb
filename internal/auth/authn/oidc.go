package authn

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/httplimit"
)

const (
	providerTimeout = 10 * time.Second
	// deviceInterval is the default polling interval of RFC 8628, section 3.2.
	deviceInterval = 5 * time.Second
)

var (
	// ErrPending means that the user has not yet approved a device login.
	ErrPending = errors.New("the login has not been approved yet")
	// ErrUnreachable wraps a failure to get a response from the identity provider.
	ErrUnreachable = errors.New("the identity provider is unreachable")
)

// Provider is an OpenID Connect provider. It keeps no state between the steps of a login, so each
// step may run on a different server.
type Provider struct {
	settings *argonv1.IdentityProvider
	client   *http.Client
	remote   *oidc.Provider
	oauth    oauth2.Config
}

// Identity holds the verified claims of a user.
type Identity struct {
	Issuer, Subject, Username, DisplayName string
	Groups                                 []string
}

// Discover fetches a provider's metadata (OpenID Connect Discovery 1.0).
func Discover(ctx context.Context, settings *argonv1.IdentityProvider, clientSecret string) (*Provider, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if ca := settings.GetCaPem(); ca != "" {
		if config.RootCAs = x509.NewCertPool(); !config.RootCAs.AppendCertsFromPEM([]byte(ca)) {
			return nil, errors.New("the identity provider's CA file contains no PEM certificate")
		}
	}
	client := &http.Client{
		Timeout: providerTimeout, Transport: &http.Transport{
			MaxResponseHeaderBytes: httplimit.ResponseHeaderBytes,
			Proxy:                  http.ProxyFromEnvironment, TLSClientConfig: config, DisableKeepAlives: true,
		},
	}
	remote, err := oidc.NewProvider(oidc.ClientContext(ctx, client), settings.GetIssuer())
	if _, untrusted := errors.AsType[x509.UnknownAuthorityError](err); untrusted {
		return nil, fmt.Errorf("%w: its certificate is signed by an unknown CA: add that CA to the OIDC settings", ErrUnreachable)
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %.300s", ErrUnreachable, strings.Join(strings.Fields(err.Error()), " "))
	}
	oauth := oauth2.Config{
		ClientID: settings.GetClientId(), ClientSecret: clientSecret, Endpoint: remote.Endpoint(),
		Scopes: scopes(settings, remote),
	}
	return &Provider{settings, client, remote, oauth}, nil
}

// metadata holds the discovery fields that package oidc does not interpret.
type metadata struct {
	Scopes      []string `json:"scopes_supported"`
	AuthMethods []string `json:"token_endpoint_auth_methods_supported"`
}

func metadataOf(remote *oidc.Provider) (m metadata) {
	_ = remote.Claims(&m) // Both fields are optional.
	return m
}

func scopes(settings *argonv1.IdentityProvider, remote *oidc.Provider) []string {
	list := settings.GetScopes()
	if len(list) == 0 {
		list = []string{"profile", "email"}
		if slices.Contains(metadataOf(remote).Scopes, "groups") {
			list = append(list, "groups")
		}
	}
	return append([]string{oidc.ScopeOpenID}, list...)
}

// Begin starts the authorization code flow.
func (p *Provider) Begin(redirectURI string) *argonv1.BeginOidcLoginResponse {
	config, state, verifier := p.oauth, rand.Text(), oauth2.GenerateVerifier()
	config.RedirectURL = redirectURI
	location := config.AuthCodeURL(state, oauth2.S256ChallengeOption(verifier), oidc.Nonce(nonceOf(verifier)))
	return &argonv1.BeginOidcLoginResponse{Url: location, State: state, Verifier: verifier}
}

// nonceOf binds the ID token to the verifier, even if the provider ignores PKCE.
func nonceOf(verifier string) string { return oauth2.S256ChallengeFromVerifier("nonce " + verifier) }

// Exchange completes the authorization code flow.
func (p *Provider) Exchange(ctx context.Context, login *argonv1.OidcLogin) (Identity, error) {
	ctx, config := oidc.ClientContext(ctx, p.client), p.oauth
	config.RedirectURL = login.GetRedirectUri()
	token, err := config.Exchange(ctx, login.GetCode(), oauth2.VerifierOption(login.GetVerifier()))
	if err != nil {
		return Identity{}, providerError(err)
	}
	return p.identify(ctx, token, nonceOf(login.GetVerifier()))
}

// BeginDevice starts the device flow (RFC 8628).
func (p *Provider) BeginDevice(ctx context.Context) (*argonv1.BeginDeviceLoginResponse, error) {
	if p.oauth.Endpoint.DeviceAuthURL == "" {
		return nil, errors.New("the identity provider does not support the device flow: create an API token in the web console instead")
	}
	var options []oauth2.AuthCodeOption
	if p.oauth.ClientSecret != "" {
		options = append(options, oauth2.SetAuthURLParam("client_secret", p.oauth.ClientSecret))
	}
	res, err := p.oauth.DeviceAuth(oidc.ClientContext(ctx, p.client), options...)
	if err != nil {
		return nil, providerError(err)
	}
	// The device code is opaque to the client, so it can carry the polling interval.
	return &argonv1.BeginDeviceLoginResponse{
		DeviceCode: fmt.Sprintf("%d %s", res.Interval, res.DeviceCode), UserCode: res.UserCode,
		VerificationUri: cmp.Or(res.VerificationURIComplete, res.VerificationURI), Expires: timestamppb.New(res.Expiry),
	}, nil
}

// PollDevice waits for one polling interval, and then asks once whether the user has approved a
// device login. It returns ErrPending if the user has not decided yet.
func (p *Provider) PollDevice(ctx context.Context, deviceCode string) (Identity, error) {
	prefix, code, _ := strings.Cut(deviceCode, " ")
	seconds, _ := strconv.ParseUint(prefix, 10, 6) // at most about a minute
	if err := backoff.Sleep(ctx, cmp.Or(time.Duration(seconds)*time.Second, deviceInterval)); err != nil {
		return Identity{}, err
	}
	// Config.DeviceAccessToken polls until its context ends, and would lose a token that is issued
	// just then. Probing for the authentication style would count as a second poll.
	ctx, config := oidc.ClientContext(ctx, p.client), p.oauth
	config.Endpoint.AuthStyle = oauth2.AuthStyleInHeader
	if config.ClientSecret == "" || slices.Contains(metadataOf(p.remote).AuthMethods, "client_secret_post") {
		config.Endpoint.AuthStyle = oauth2.AuthStyleInParams
	}
	token, err := config.Exchange(ctx, "",
		oauth2.SetAuthURLParam("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
		oauth2.SetAuthURLParam("device_code", code))
	if err != nil {
		return Identity{}, providerError(err)
	}
	return p.identify(ctx, token, "")
}

func providerError(err error) error {
	refused, ok := errors.AsType[*oauth2.RetrieveError](err)
	switch {
	case !ok:
		return fmt.Errorf("%w: %w", ErrUnreachable, err)
	case refused.ErrorCode == "authorization_pending", refused.ErrorCode == "slow_down":
		return ErrPending
	}
	return fmt.Errorf("the identity provider refused the login: %.200q",
		cmp.Or(refused.ErrorDescription, refused.ErrorCode, refused.Response.Status))
}

// identify verifies the ID token and reads its claims. The nonce is empty in the device flow.
func (p *Provider) identify(ctx context.Context, token *oauth2.Token, nonce string) (Identity, error) {
	raw, _ := token.Extra("id_token").(string)
	id, err := p.remote.VerifierContext(ctx, &oidc.Config{ClientID: p.oauth.ClientID}).Verify(ctx, raw)
	if err != nil {
		return Identity{}, fmt.Errorf("verify ID token: %w", err)
	}
	if nonce != "" && id.Nonce != nonce || id.Subject == "" {
		return Identity{}, errors.New("verify ID token: wrong nonce or missing subject")
	}
	claims, groupsClaim := map[string]any{}, cmp.Or(p.settings.GetGroupsClaim(), "groups")
	if err := id.Claims(&claims); err != nil {
		return Identity{}, fmt.Errorf("decode ID token: %w", err)
	}
	if claims[groupsClaim] == nil { // Some providers return the groups only from the UserInfo endpoint.
		if info, err := p.remote.UserInfo(ctx, oauth2.StaticTokenSource(token)); err == nil && info.Subject == id.Subject {
			_ = info.Claims(&claims) // Without groups, the user gets no rights.
		}
	}
	text := func(claim string) string { s, _ := claims[claim].(string); return s }
	return Identity{
		Issuer: p.settings.GetIssuer(), Subject: id.Subject, DisplayName: text("name"), Groups: stringList(claims[groupsClaim]),
		Username: cmp.Or(text(p.settings.GetUsernameClaim()), text("preferred_username"), text("email"), id.Subject),
	}, nil
}

// stringList reads a claim that is a list of strings or a single string.
func stringList(claim any) (list []string) {
	items, ok := claim.([]any)
	if !ok {
		items = []any{claim}
	}
	for _, item := range items {
		if s, ok := item.(string); ok {
			list = append(list, s)
		}
	}
	slices.Sort(list)
	return list
}
