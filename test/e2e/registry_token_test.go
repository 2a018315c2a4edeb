package e2e_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// tokenService implements https://distribution.github.io/distribution/spec/auth/token/. Like Docker Hub, it lets
// anonymous clients pull public repositories.
func tokenService(t *testing.T, key *ecdsa.PrivateKey, certificate []byte) http.HandlerFunc {
	options := new(jose.SignerOptions).WithType("JWT").WithHeader("x5c", []string{base64.StdEncoding.EncodeToString(certificate)})
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: key}, options)
	must(t, err)
	return func(w http.ResponseWriter, r *http.Request) {
		_, password, given := r.BasicAuth()
		if given && password != registryPassword {
			http.Error(w, "wrong password", http.StatusUnauthorized)
			return
		}
		access := []map[string]any{}
		for _, scope := range r.URL.Query()["scope"] {
			if parts := strings.Split(scope, ":"); len(parts) == 3 && (given || parts[1] == "public" && parts[2] == "pull") {
				access = append(access, map[string]any{"type": parts[0], "name": parts[1], "actions": strings.Split(parts[2], ",")})
			}
		}
		claims := map[string]any{"iss": "test", "aud": "test", "exp": time.Now().Add(time.Hour).Unix(), "access": access}
		token, _ := jwt.Signed(signer).Claims(claims).Serialize() // The registry rejects an empty token.
		_ = json.NewEncoder(w).Encode(map[string]string{"token": token})
	}
}

// TestRegistryTokens pulls from CNCF Distribution, which is configured for token authentication.
func TestRegistryTokens(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("docker-registry"); err != nil {
		t.Skip("requires docker-registry")
	}
	c := startImageCluster(t)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	template := &x509.Certificate{
		IPAddresses: []net.IP{net.ParseIP(devcluster.LANAddress)}, NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	must(t, err)
	c.write("ca.pem", "%s", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
	// As in Harbor, one address serves the tokens and the registry.
	backend := &url.URL{Scheme: "http", Host: net.JoinHostPort(devcluster.LANAddress, "5000")}
	proxy, mux := httputil.NewSingleHostReverseProxy(backend), http.NewServeMux()
	proxy.Transport = &http.Transport{DialContext: c.DialContext}
	mux.Handle("/token", tokenService(t, key, der))
	mux.Handle("/", proxy)
	front := c.serveTLS(tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, mux.ServeHTTP)
	host := front.Listener.Addr().String()
	c.write("registry.yaml", `{version: 0.1, storage: {inmemory: {}}, http: {addr: %q, relativeurls: true},
  auth: {token: {realm: %q, service: test, issuer: test, rootcertbundle: ca.pem}}}`, backend.Host, front.URL+"/token")
	registry := exec.CommandContext(t.Context(), "docker-registry", "serve", "registry.yaml")
	registry.Dir = c.dir
	must(t, c.AtClients(registry.Start))
	t.Cleanup(func() { _ = registry.Wait() }) // The end of the test kills it.

	c.Eventually("the registry asks for a token", func() bool {
		res, err := front.Client().Get(front.URL + "/v2/")
		return err == nil && res.Body.Close() == nil && res.StatusCode == http.StatusUnauthorized
	})
	for _, repository := range []string{"public", "private"} {
		tag, err := name.NewTag(host + "/" + repository)
		must(t, err)
		login := remote.WithAuth(&authn.Basic{Username: "ci", Password: registryPassword})
		must(t, remote.Write(tag, seededImage(t, repository), remote.WithTransport(front.Client().Transport), login))
	}
	c.prints("cluster set --import-allow "+devcluster.LANAddress, "")
	c.prints("registry login --ca-file ca.pem "+host, "")
	c.prints("image pull "+host+"/public", "")
	c.refuses("image pull "+host+"/private", "login")
	c.refuses("registry login --ca-file ca.pem -u ci --password-stdin "+host, "denied")
	c.write("config.json", `{"auths": {%q: {"username": "ci", "password": %q}}}`, host, registryPassword)
	c.prints("registry login --ca-file ca.pem --from-docker "+host, "")
	c.write("compose.yaml", "{name: shop, services: {web: {image: %s/private}}}", host)
	c.prints("apply -f compose.yaml", "")
	c.check(true, "private", "app", "exec", "shop-web", "--", "sh", "-c", "echo $BUILD")
}
