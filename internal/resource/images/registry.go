package images

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"strings"
	"unicode"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file stores registry logins. A login is a secret of its project, so quotas and key rotation
// cover it. See docs/decisions/0100.

const (
	maxUsernameBytes = 256
	maxLoginBytes    = 64 << 10
)

// secretName returns the name of the secret that holds the login for a canonical registry host.
func secretName(host string) string {
	return fmt.Sprintf("registry-%.40s-%.4x", fetch.ImageName(host), sha256.Sum256([]byte(host)))
}

// Login returns the project's login for a canonical registry host, or the zero value if it has none.
func (s Service) Login(ctx context.Context, st *catalog.State, host string) (image.Login, error) {
	stored := catalog.Named(&st.Secrets, secretName(host))
	r := stored.GetRegistry()
	if r.GetHost() != host {
		return image.Login{}, nil
	}
	login := image.Login{Username: r.GetUsername(), CAPEM: r.GetCaPem(), PlainHTTP: r.GetPlainHttp()}
	if login.Username == "" {
		return login, nil
	}
	password, err := s.Env.Secrets.Open(ctx, stored, secret.Latest(stored))
	if err != nil {
		return login, fmt.Errorf("read the password for registry %s: %w", host, err)
	}
	login.Password = string(password)
	return login, nil
}

// loginForURL returns the login for the URL of an import, if the URL refers to a registry.
func (s Service) loginForURL(ctx context.Context, st *catalog.State, address string) (image.Login, error) {
	reference, ok := strings.CutPrefix(address, image.RegistryScheme)
	if !ok {
		return image.Login{}, nil
	}
	ref, err := image.ParseReference(reference)
	if err != nil {
		return image.Login{}, err
	}
	return s.Login(ctx, st, ref.Host)
}

// checkRegistry validates a request, and returns the settings to store.
func checkRegistry(req *argonv1.SetRegistryRequest) (*argonv1.Registry, error) {
	host, err := image.ParseRegistry(req.GetName())
	if err != nil {
		return nil, resource.Invalidf("%w", err)
	}
	is, user := resource.Object{Kind: "registry", Name: host}, req.GetUsername()
	switch ca := req.GetCaPem(); {
	case (user == "") != (req.GetPassword() == ""):
		return nil, resource.Invalidf("%s: a user name and a password must be given together", is)
	case len(user) > maxUsernameBytes || strings.Contains(user, ":") || strings.ContainsFunc(user, unicode.IsControl):
		return nil, resource.Invalidf("%s: invalid user name (want at most %d bytes, without colons or control characters)",
			is, maxUsernameBytes)
	case len(req.GetPassword())+len(ca) > maxLoginBytes:
		return nil, resource.Invalidf("%s: the password and the CA certificates exceed %d KiB", is, maxLoginBytes>>10)
	case ca != "" && (!x509.NewCertPool().AppendCertsFromPEM([]byte(ca)) || strings.Contains(ca, "PRIVATE KEY")):
		return nil, resource.Invalidf("%s: invalid CA (want PEM certificates, without private keys)", is)
	case ca != "" && req.GetPlainHttp():
		return nil, resource.Invalidf("%s: a CA and plain HTTP are mutually exclusive", is)
	}
	return &argonv1.Registry{Host: host, Username: user, CaPem: req.GetCaPem(), PlainHttp: req.GetPlainHttp()}, nil
}

// SetRegistry checks a login against its registry, and stores the login.
func (s Service) SetRegistry(ctx context.Context, req *argonv1.SetRegistryRequest) (*argonv1.SetRegistryResponse, error) {
	r, err := checkRegistry(req)
	if err != nil {
		return nil, err
	}
	if !req.GetSkipCheck() {
		if err := s.tryLogin(ctx, r, req.GetPassword()); err != nil {
			return nil, err
		}
	}
	err = s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error { return s.putLogin(ctx, st, txn, r, req.GetPassword()) })
	if err != nil {
		return nil, err
	}
	return &argonv1.SetRegistryResponse{Registry: r}, nil
}

func (s Service) tryLogin(ctx context.Context, r *argonv1.Registry, password string) error {
	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()
	login := image.Login{Username: r.GetUsername(), Password: password, CAPEM: r.GetCaPem(), PlainHTTP: r.GetPlainHttp()}
	if err := s.Env.Images.Registries().CheckLogin(ctx, r.GetHost(), login); err != nil {
		return resource.Errorf(resource.ReasonUnsuitable, "log in to %s: %s",
			resource.Object{Kind: "registry", Name: r.GetHost()}, oneLine(err)).Suggest(resource.RemediesOf(err)...)
	}
	return nil
}

func (s Service) putLogin(ctx context.Context, st *catalog.State, txn *catalog.Txn, r *argonv1.Registry, password string) error {
	login := resource.OwnSecret(st, secretName(r.GetHost()))
	if len(login.GetValues()) > 0 && login.GetRegistry().GetHost() != r.GetHost() {
		return resource.AlreadyExists(catalog.KindSecret, login.GetMeta().GetName())
	}
	login.Registry = r
	return resource.PutOwnSecret(ctx, s.Env.Secrets, st, txn, login, []byte(password), s.Env.Now())
}

// ListRegistries returns the project's registry logins, without their passwords.
func (s Service) ListRegistries(ctx context.Context, req *argonv1.ListRegistriesRequest) (*argonv1.ListRegistriesResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(req, resource.ByNames(&st.Secrets, ""), func(s *catalogv1.Secret) bool { return s.GetRegistry() != nil })
	if err != nil {
		return nil, err
	}
	res := &argonv1.ListRegistriesResponse{NextPageToken: next}
	for _, stored := range list {
		res.Registries = append(res.Registries, stored.GetRegistry())
	}
	return res, nil
}

// RemoveRegistry deletes a login. Images that were pulled with it remain usable.
func (s Service) RemoveRegistry(ctx context.Context, req *argonv1.RemoveRegistryRequest) (*argonv1.RemoveRegistryResponse, error) {
	host, err := image.ParseRegistry(req.GetName())
	if err != nil {
		return nil, resource.Invalidf("%w", err)
	}
	return &argonv1.RemoveRegistryResponse{}, s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old := catalog.Named(&st.Secrets, secretName(host))
		if old.GetRegistry().GetHost() != host {
			return resource.NotFound("registry", host)
		}
		txn.Delete(old)
		return nil
	})
}
