package images

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"unicode"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// This file stores registry logins. A login is a secret of its project, so quotas and key rotation
// cover it. See docs/decisions/0100.

const maxLoginBytes = 64 << 10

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

// RegistryKind returns the rules of registry logins.
func RegistryKind() standard.Kind {
	return standard.Rules[*argonv1.Registry, *argonv1.Registry]{
		Records: logins, CheckName: checkHost, Validate: validateLogin, Expand: putLogin, Reveal: revealPassword,
		Delete: func(_ context.Context, w standard.Write, r *argonv1.Registry) error {
			w.Txn.Delete(w.State.Secrets.Get(r.GetMeta().GetId()))
			return nil
		},
	}
}

func logins(st *catalog.State) iter.Seq[*argonv1.Registry] {
	var all []*argonv1.Registry
	for s := range st.Secrets.InProject() {
		if login := s.GetRegistry(); login != nil {
			r := &argonv1.Registry{Meta: proto.CloneOf(s.GetMeta()), Spec: schema.Pick(&argonv1.RegistrySpec{}, login)}
			r.Meta.Name = login.GetHost()
			all = append(all, r)
		}
	}
	return slices.Values(all)
}

func checkHost(name string) error {
	switch host, err := image.ParseRegistry(name); {
	case err != nil:
		return resource.Invalidf("%w", err)
	case host != name:
		return resource.Invalidf("registry %.80q: use its canonical name, %s", name, host)
	}
	return nil
}

func validateLogin(r *argonv1.Registry) error {
	s := r.GetSpec()
	switch user, ca := s.GetUsername(), s.GetCaPem(); {
	case strings.Contains(user, ":") || strings.ContainsFunc(user, unicode.IsControl):
		return errors.New("invalid user name (want one without colons or control characters)")
	case len(s.GetPassword())+len(ca) > maxLoginBytes:
		return fmt.Errorf("the password and the CA certificates exceed %d KiB", maxLoginBytes>>10)
	case ca != "" && (!x509.NewCertPool().AppendCertsFromPEM([]byte(ca)) || strings.Contains(ca, "PRIVATE KEY")):
		return errors.New("invalid CA (want PEM certificates, without private keys)")
	case ca != "" && s.GetPlainHttp():
		return errors.New("a CA and plain HTTP are mutually exclusive")
	}
	return nil
}

// revealPassword omits an unreadable password, so that an update can replace it.
func revealPassword(ctx context.Context, env *resource.Env, st *catalog.State, r, out *argonv1.Registry) {
	resource.EffectsOf(ctx).ComparedSecret.Store(true)
	login, _ := Service{Env: env}.Login(ctx, st, r.GetMeta().GetName())
	out.Spec.Password = login.Password
}

// LoginOf returns the login that a spec describes.
func LoginOf(s *argonv1.RegistrySpec) image.Login {
	return image.Login{Username: s.GetUsername(), Password: s.GetPassword(), CAPEM: s.GetCaPem(), PlainHTTP: s.GetPlainHttp()}
}

// putLogin checks a login against its registry, and stores the login.
func putLogin(ctx context.Context, w standard.Write, old, r *argonv1.Registry) error {
	s, is := r.GetSpec(), resource.Object{Kind: catalog.KindRegistry, Name: r.GetMeta().GetName()}
	stored := resource.OwnSecret(w.State, secretName(is.Name))
	if old != nil && (s.GetPassword() != "" || w.Masks("spec.password")) {
		old = proto.CloneOf(old)
		revealPassword(ctx, w.Env, w.State, old, old)
	}
	switch {
	case proto.Equal(old, r):
		return nil
	case old == nil && len(stored.GetValues()) > 0:
		return resource.AlreadyExists(catalog.KindSecret, secretName(is.Name))
	}
	stored.Meta = proto.CloneOf(r.GetMeta())
	stored.Meta.Name = secretName(is.Name)
	w.Env.SetChangedBy(ctx, w.State, stored.GetMeta())
	if old != nil && proto.Equal(old.GetSpec(), s) {
		w.Txn.Put(stored)
		return nil
	}
	if old != nil && s.GetUsername() != "" && s.GetPassword() == "" && !w.Masks("spec.password") {
		// A user who does not know the password must not have it sent without TLS, or to a server of their own.
		if !schema.EqualAt(old, r, "spec.plain_http") || !schema.EqualAt(old, r, "spec.ca_pem") {
			return resource.Invalidf("%s: a change of plainHttp or caPem requires the password", is)
		}
		revealPassword(ctx, w.Env, w.State, old, r)
	}
	if err := tryLogin(ctx, w.Env, is, s); err != nil {
		return err
	}
	stored.Registry = schema.Pick(&catalogv1.Registry{Host: is.Name}, s)
	stored.Meta.Generation++
	return resource.PutOwnSecret(ctx, w.Env.Secrets, w.State, w.Txn, stored, []byte(s.GetPassword()), w.Env.Now())
}

func tryLogin(ctx context.Context, env *resource.Env, is resource.Object, s *argonv1.RegistrySpec) error {
	if (s.GetUsername() == "") != (s.GetPassword() == "") {
		return resource.Invalidf("%s: a user name and a password must be given together", is)
	}
	if s.GetSkipCheck() {
		return nil
	}
	end, err := env.BeginRegistryCall(ctx)
	if err != nil {
		return err
	}
	defer end()
	ctx, cancel := context.WithTimeout(ctx, registryTimeout)
	defer cancel()
	if err := env.Images.Registries().CheckLogin(ctx, is.Name, LoginOf(s)); err != nil {
		return resource.Errorf(resource.ReasonUnsuitable, "log in to %s: %s", is, oneLine(err)).Suggest(resource.RemediesOf(err)...)
	}
	return nil
}
