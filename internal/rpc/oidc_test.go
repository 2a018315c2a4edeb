package rpc

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/coreos/go-oidc/v3/oidc/oidctest"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// startProvider runs an identity provider whose authorization codes and device codes are the claims
// of the ID token to issue, so that a test can ask for invalid tokens.
func (w *tenants) startProvider() *httptest.Server {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	w.must(err)
	mux := http.NewServeMux()
	s := w.listen(mux)
	respond := func(pattern string, body func(*http.Request) map[string]any) {
		mux.HandleFunc(pattern, func(rw http.ResponseWriter, r *http.Request) {
			rw.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(rw).Encode(body(r))
		})
	}
	mux.Handle("/keys", &oidctest.Server{PublicKeys: []oidctest.PublicKey{{PublicKey: key.Public(), KeyID: "k", Algorithm: oidc.ES256}}})
	respond("/.well-known/openid-configuration", func(*http.Request) map[string]any {
		return map[string]any{
			"issuer": s.URL, "authorization_endpoint": s.URL + "/auth", "token_endpoint": s.URL + "/token", "jwks_uri": s.URL + "/keys",
			"device_authorization_endpoint": s.URL + "/device", "id_token_signing_alg_values_supported": []string{oidc.ES256},
		}
	})
	respond("/device", func(*http.Request) map[string]any {
		return map[string]any{"device_code": `{"sub": "3", "email": "Carol@example.com"}`, "user_code": "ABCD", "verification_uri": s.URL, "interval": 1, "expires_in": 60}
	})
	var approved atomic.Bool
	respond("/token", func(r *http.Request) map[string]any {
		claims := map[string]any{"iss": s.URL, "aud": "argon", "exp": time.Now().Add(time.Hour).Unix()}
		if _, secret, _ := r.BasicAuth(); secret != "hush" || json.Unmarshal([]byte(r.FormValue("code")+r.FormValue("device_code")), &claims) != nil {
			return map[string]any{"error": "invalid_grant"}
		}
		if r.FormValue("device_code") != "" && !approved.Swap(true) {
			return map[string]any{"error": "authorization_pending"}
		}
		payload, _ := json.Marshal(claims)
		return map[string]any{"access_token": "x", "id_token": oidctest.SignIDToken(key, "k", oidc.ES256, string(payload))}
	})
	return s
}

func TestOIDC(t *testing.T) {
	w := newTenants(t)
	w.addAlice()
	provider := w.startProvider()
	const configure = `{"provider": {"issuer": %q, "clientId": "argon", "caPem": %q}, "clientSecret": "hush"}`
	w.root.fails("unreachable", "SetIdentityProvider", configure, provider.URL, "")
	w.root.ok("SetIdentityProvider", configure, provider.URL, pki.EncodeCertificate(provider.Certificate()))
	begin := w.anonymous().ok("BeginOidcLogin", "{}")
	location, err := url.Parse(begin.get("url"))
	w.must(err)
	grant := func(claims string) string {
		return fmt.Sprintf(`{"oidc": {"verifier": %q, "code": %q}}`, begin.get("verifier"), fmt.Sprintf(`{"sub": "1", "nonce": %q, %s}`, location.Query().Get("nonce"), claims))
	}
	for _, claims := range []string{`"aud": "other"`, `"iss": "https://other"`, `"exp": 1`, `"nonce": "other"`, `"sub": ""`} {
		w.anonymous().fails("verify ID token", "Login", "%s", grant(claims))
	}

	// Neither a local user's name nor a local group's name confers rights.
	w.root.create("group", "staff", `{"roles": [{"role": 1, "project": "shop"}]}`)
	user := w.bearer(w.anonymous().ok("Login", "%s", grant(`"preferred_username": "alice", "groups": ["staff"]`)).get("token")).in("shop")
	user.fails("has no role", "ListMachines", "{}")
	w.root.ok("UpdateResource", "{%s}", resourceField("group", `"name": "staff"`, `{"oidcGroups": ["staff"]}`))
	user.ok("ListMachines", "{}")
	user.fails("identity provider", "SetPassword", `{"password": "a long password"}`)
	w.anonymous().ok("Login", "%s", grant(`"groups": []`))
	user.fails("has no role", "ListMachines", "{}")

	device, err := call(t, argonv1connect.NewAuthServiceClient(w.anonymous(), w.public.URL).BeginDeviceLogin, &argonv1.BeginDeviceLoginRequest{})
	w.must(err)
	for _, want := range []string{"pending", "carol@example.com"} {
		if res := w.anonymous().ok("Login", `{"deviceCode": %q}`, device.GetDeviceCode()); !res.has(want) {
			t.Errorf("device login: got %s, want %s", res, want)
		}
	}

	provider.Close()
	w.anonymous().fails("identity provider is unreachable", "BeginOidcLogin", "{}")
	w.anonymous().ok("Login", passwordLogin, "alice", alicePassword, "")
	user.ok("WhoAmI", "{}")
	w.root.ok("SetIdentityProvider", "{}")
	user.fails("unauthenticated", "WhoAmI", "{}")
}
