package apply

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image"
)

// KindRegistry is the name that YAML documents use for registry logins, which the catalog stores
// as secrets. The name of such a document is the registry's host.
const KindRegistry = "registry"

// normalizeRegistry gives a registry's document the name under which the login is stored.
func (d *Document) normalizeRegistry() error {
	req, ok := d.Request.(*argonv1.SetRegistryRequest)
	if !ok {
		return nil
	}
	host, err := image.ParseRegistry(d.Name)
	if err != nil {
		return fmt.Errorf("%s: %w", d.Where, err)
	}
	d.Name, req.Name = host, host
	return nil
}

// readRegistries adds the logins without their passwords.
func (p *State) readRegistries(ctx context.Context, c Service) error {
	st, err := c.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	for s := range st.Secrets.InProject() {
		r := s.GetRegistry()
		if r == nil {
			continue
		}
		meta := proto.CloneOf(s.GetMeta())
		meta.Name = r.GetHost()
		p.add(KindRegistry, meta, &argonv1.SetRegistryRequest{
			Name: r.GetHost(), Username: r.GetUsername(), CaPem: r.GetCaPem(), PlainHttp: r.GetPlainHttp(),
		})
	}
	return nil
}

// readPasswords decrypts the passwords of the existing logins that the documents define, so that a plan can
// compare them. Plans never print the passwords.
func (p *State) readPasswords(ctx context.Context, c Service, desired []*Document) {
	for _, d := range desired {
		if have, ok := p.resources[d.Object].(*argonv1.SetRegistryRequest); ok {
			// An unreadable password counts as absent, so that a document can replace it.
			login, _ := c.Images.Login(ctx, c.Env.CachedState(ctx), d.Name)
			have.Password = login.Password
		}
	}
}

// checkRegistry refuses to reuse a stored password with other settings. Otherwise a user who does not
// know the password could have it sent without TLS, or to a server with a certificate of their own.
func (p *State) checkRegistry(d *Document) error {
	have, _ := p.resources[d.Object].(*argonv1.SetRegistryRequest)
	if have.GetPassword() == "" || d.present["password"] != nil {
		return nil
	}
	if slices.ContainsFunc(d.Changes(have), func(c Change) bool { return c.Path == "plain_http" || c.Path == "ca_pem" }) {
		return errors.New("a change of plainHttp or caPem requires the password")
	}
	return nil
}

func writeRegistry(ctx context.Context, c Service, s Step, _ *argonv1.ApplyResponse) error {
	_, err := mutate(ctx, c, c.Images.SetRegistry, s.desired.(*argonv1.SetRegistryRequest))
	return err
}

// declaredLogins returns the logins that the documents define in full, by host.
func declaredLogins(desired []*Document) map[string]image.Login {
	logins := map[string]image.Login{}
	for _, d := range desired {
		if r, ok := d.Request.(*argonv1.SetRegistryRequest); ok && r.GetPassword() != "" {
			logins[d.Name] = image.Login{
				Username: r.GetUsername(), Password: r.GetPassword(), CAPEM: r.GetCaPem(), PlainHTTP: r.GetPlainHttp(),
			}
		}
	}
	return logins
}
