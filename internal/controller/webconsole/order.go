package webconsole

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"golang.org/x/crypto/acme"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource/consolecert"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
)

// orderConfig holds the settings that affect an ACME order.
type orderConfig struct {
	directory, email, caPEM, name, ip string
	port                              uint32
}

func configOf(st *catalog.State) orderConfig {
	set := st.Cluster.GetSettings()
	return orderConfig{
		directory: set.GetAcmeDirectory(), email: set.GetAcmeEmail(), caPEM: set.GetAcmeCaPem(),
		name: set.GetConsoleName(), ip: set.GetConsoleIp(), port: consoleip.ChallengePort(set),
	}
}

// due returns the time from which c needs to be replaced. It is zero if c does not fit the settings.
func (o orderConfig) due(c consolecert.Certificate) time.Time {
	if c.TLS == nil || c.Directory != o.directory || c.TLS.Leaf.VerifyHostname(o.name) != nil {
		return time.Time{}
	}
	return consolecert.RenewAt(c.TLS.Leaf)
}

// order obtains a certificate for a new key (RFC 8555, section 7.4).
func (o orderConfig) order(ctx context.Context, AccountKey crypto.Signer) (consolecert.Certificate, error) {
	transport := &http.Transport{Proxy: http.ProxyFromEnvironment}
	defer transport.CloseIdleConnections()
	if o.caPEM != "" {
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		transport.TLSClientConfig.RootCAs.AppendCertsFromPEM([]byte(o.caPEM))
	}
	client := &acme.Client{Key: AccountKey, DirectoryURL: o.directory, HTTPClient: &http.Client{Transport: transport}, UserAgent: "argon"}
	if err := o.register(ctx, client); err != nil {
		return consolecert.Certificate{}, fmt.Errorf("register account: %w", err)
	}
	order, err := client.AuthorizeOrder(ctx, acme.DomainIDs(o.name))
	if err != nil {
		return consolecert.Certificate{}, fmt.Errorf("create order: %w", err)
	}
	for _, url := range order.AuthzURLs {
		if err := authorize(ctx, client, url); err != nil {
			return consolecert.Certificate{}, fmt.Errorf("complete HTTP-01 challenge: %w", err)
		}
	}
	c, err := o.finalize(ctx, client, order)
	if err != nil {
		return consolecert.Certificate{}, fmt.Errorf("finalize order: %w", err)
	}
	return c, nil
}

// register creates the account, or updates its contact address.
func (o orderConfig) register(ctx context.Context, client *acme.Client) error {
	account := &acme.Account{}
	if o.email != "" {
		account.Contact = []string{"mailto:" + o.email}
	}
	_, err := client.Register(ctx, account, acme.AcceptTOS)
	if !errors.Is(err, acme.ErrAccountAlreadyExists) {
		return err
	}
	if o.email == "" {
		return nil
	}
	_, err = client.UpdateReg(ctx, account)
	return err
}

func authorize(ctx context.Context, client *acme.Client, url string) error {
	authorization, err := client.GetAuthorization(ctx, url)
	if err != nil || authorization.Status == acme.StatusValid {
		return err
	}
	i := slices.IndexFunc(authorization.Challenges, func(c *acme.Challenge) bool { return c.Type == "http-01" })
	if i < 0 {
		return errors.New("the CA does not offer this challenge type")
	}
	if _, err := client.Accept(ctx, authorization.Challenges[i]); err != nil {
		return err
	}
	_, err = client.WaitAuthorization(ctx, url)
	return err
}

func (o orderConfig) finalize(ctx context.Context, client *acme.Client, order *acme.Order) (consolecert.Certificate, error) {
	if _, err := client.WaitOrder(ctx, order.URI); err != nil {
		return consolecert.Certificate{}, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return consolecert.Certificate{}, err
	}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{DNSNames: []string{o.name}}, key)
	if err != nil {
		return consolecert.Certificate{}, err
	}
	chain, _, err := client.CreateOrderCert(ctx, order.FinalizeURL, request, true)
	if err != nil {
		// CreateOrderCert polls the URL in the response's Location header, which a CA need not send.
		if done, waitErr := client.WaitOrder(ctx, order.URI); waitErr == nil && done.Status == acme.StatusValid {
			chain, err = client.FetchCert(ctx, done.CertURL, true)
		}
	}
	if err != nil {
		return consolecert.Certificate{}, err
	}
	c, err := consolecert.NewCertificate(chain, key, o.directory)
	if err == nil && !key.PublicKey.Equal(c.TLS.Leaf.PublicKey) {
		return consolecert.Certificate{}, errors.New("the CA returned a certificate for another key")
	}
	return c, err
}
