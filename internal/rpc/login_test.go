package rpc

import (
	"bytes"
	"crypto/tls"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/coder/websocket"
	"github.com/pquerna/otp/totp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/resource"
)

const (
	alicePassword = "correct horse battery"
	// passwordLogin takes a user, a password and a TOTP code.
	passwordLogin = `{"password": {"user": %q, "password": %q, "totpCode": %q}}`
)

func (w *tenants) addAlice() {
	w.root.ok("CreateUser", `{"name": "alice", "spec": {"password": %q, "roles": [{"role": 2, "project": "shop"}]}}`, alicePassword)
}

func TestPasswordGuessing(t *testing.T) {
	w := newTenants(t)
	w.addAlice()
	for _, user := range []string{"alice", "unknown"} {
		for range 5 {
			w.anonymous().fails("wrong user name or password", "Login", passwordLogin, user, "guess", "")
		}
		w.anonymous().with("X-Forwarded-For", "192.0.2.1").fails("too many login attempts", "Login", passwordLogin, strings.ToUpper(user), alicePassword, "")
	}
	w.skew.Add(int64(time.Minute))
	for range 3 { // Successful logins do not count.
		if res := w.anonymous().ok("Login", passwordLogin, "alice", alicePassword, ""); res.has("argon2id") {
			t.Errorf("the response has the password hash: %s", res)
		}
	}
	if log := w.root.ok("ListEvents", `{"kind": "audit"}`); !log.has("login-failed") || !log.has("rate-limited") || log.has("guess") {
		t.Errorf("unexpected audit log: %s", log)
	}
}

func TestTOTP(t *testing.T) {
	w := newTenants(t)
	w.addAlice()
	alice := w.bearer(w.anonymous().ok("Login", passwordLogin, "alice", alicePassword, "").get("token"))
	key := alice.ok("BeginTotp", "{}").get("secret")
	nextCode := func() string {
		w.skew.Add(int64(time.Minute))
		code, err := totp.GenerateCode(key, w.env.Now())
		w.must(err)
		return code
	}
	const enable = `{"secret": %q, "code": %q, "currentPassword": %q}`
	alice.fails("does not match", "SetTotp", enable, key, "x", alicePassword)
	alice.fails("current password", "SetTotp", enable, key, nextCode(), "")
	alice.ok("SetTotp", enable, key, nextCode(), alicePassword)
	if res := w.anonymous().ok("Login", passwordLogin, "alice", alicePassword, ""); !res.has("totpRequired") || res.get("token") != "" {
		t.Errorf("login without a code: %s", res)
	}
	code := nextCode()
	w.bearer(w.anonymous().ok("Login", passwordLogin, "alice", alicePassword, code).get("token")).ok("WhoAmI", "{}")
	w.anonymous().fails("already been used", "Login", passwordLogin, "alice", alicePassword, code)
	w.root.ok("SetTotp", `{"user": "alice"}`)
	w.bearer(w.anonymous().ok("Login", passwordLogin, "alice", alicePassword, "").get("token")).ok("WhoAmI", "{}")
}

func TestCredentialsExpireAndLinksWorkOnce(t *testing.T) {
	w := newTenants(t)
	const withLink = `{"linkToken": %q}`
	link, unused, token := w.link(""), w.link(""), w.root.ok("CreateApiToken", `{"ttl": "86400s"}`).get("token")
	w.bearer(link).fails("unauthenticated", "WhoAmI", "{}")
	w.anonymous().fails("login link", "Login", withLink, token)
	sessions := make(chan string, 8)
	var racing sync.WaitGroup
	for range cap(sessions) {
		racing.Go(func() {
			if res, err := w.anonymous().try("Login", withLink, link); err == nil {
				sessions <- res.get("token")
			}
		})
	}
	if racing.Wait(); len(sessions) != 1 {
		t.Fatalf("one link made %d sessions", len(sessions))
	}
	session := w.bearer(<-sessions)
	session.ok("ListUsers", "{}")
	w.skew.Add(int64(13 * time.Hour))
	session.fails("expired", "WhoAmI", "{}")
	w.anonymous().fails("expired", "Login", withLink, unused)
	w.bearer(token).ok("WhoAmI", "{}")
	w.skew.Add(int64(13 * time.Hour))
	w.bearer(token).fails("expired", "WhoAmI", "{}")
}

func TestConfinedServerRelaysNoLogin(t *testing.T) {
	w := newTenants(t)
	w.changeServer("B", neverVotes)
	w.must(w.view.Sync(t.Context()))
	err := w.api.authorize(resource.WithCaller(t.Context(), resource.Caller{By: &serverB}), argonv1connect.AuthServiceLoginProcedure)
	wantError(t, err, connect.CodePermissionDenied, "never votes")
}

func TestBrowserSession(t *testing.T) {
	w := newTenants(t)
	w.addAlice()
	w.addRunningMachine("shop")
	login := &argonv1.LoginRequest{Browser: true, Method: &argonv1.LoginRequest_LinkToken{LinkToken: w.link("alice")}}
	ctx, info := connect.NewClientContext(t.Context())
	res, err := argonv1connect.NewAuthServiceClient(w.anonymous(), w.public.URL).Login(ctx, login)
	w.must(err)
	cookie, err := http.ParseSetCookie(info.ResponseHeader().Get("Set-Cookie"))
	if w.must(err); !cookie.HttpOnly || !cookie.Secure || cookie.SameSite != http.SameSiteStrictMode {
		t.Errorf("weak cookie %v", cookie)
	}
	half, cookieOnly := res.GetToken(), w.anonymous().with("Cookie", cookie.Name+"="+cookie.Value)
	page := cookieOnly.with(sessionHeader, half)
	page.ok("WhoAmI", "{}")
	cookieOnly.fails("unauthenticated", "WhoAmI", "{}")
	w.bearer(half).fails("unauthenticated", "WhoAmI", "{}")
	page.with("Sec-Fetch-Site", "same-site").fails("permission_denied", "Logout", "{}")

	http1 := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: w.public.Client().Transport.(*http.Transport).TLSClientConfig.RootCAs}, DisableKeepAlives: true}}
	dial := func(origin string) (*websocket.Conn, error) {
		socket, _, err := websocket.Dial(t.Context(), w.public.URL+webSocketPrefix+argonv1connect.MachineServiceConsoleProcedure+"?project=shop", &websocket.DialOptions{
			HTTPClient: http1, HTTPHeader: cookieOnly.with("Origin", origin).header, Subprotocols: []string{webSocketProtocol, sessionProtocol + half},
		})
		return socket, err
	}
	if _, err := dial("https://127.0.0.1:1"); err == nil {
		t.Error("a page on another port opened a WebSocket")
	}
	socket, err := dial(w.public.URL)
	w.must(err)
	conn := websocket.NetConn(t.Context(), socket, websocket.MessageBinary)
	defer conn.Close()
	_, err = io.WriteString(conn, "\x00\x00\x00\x00\x05\x0a\x03web") // an envelope with ConsoleRequest{Name: "web"}
	w.must(err)
	output := make([]byte, 12)
	if _, err := io.ReadFull(conn, output); err != nil || !bytes.HasSuffix(output, []byte("hello")) {
		t.Fatalf("console output %q, %v", output, err)
	}
	page.ok("Logout", "{}")
	_, _ = io.Copy(io.Discard, conn) // This returns only once the server has closed the socket.
}

func TestStolenSessionDoesNotPersist(t *testing.T) {
	w := newTenants(t)
	thief := w.member("eve", authz.Viewer, "shop")
	thief.ok("SetPassword", `{"password": "a long password"}`)
	token := w.bearer(thief.ok("CreateApiToken", "{}").get("token"))
	w.skew.Add(int64(11 * time.Hour))
	_, link, _ := strings.Cut(thief.ok("CreateLoginLink", "{}").get("url"), "#link=")
	renewed := w.bearer(w.anonymous().ok("Login", `{"linkToken": %q}`, link).get("token"))
	renewed.ok("WhoAmI", "{}")
	w.skew.Add(int64(2 * time.Hour))
	renewed.fails("expired", "WhoAmI", "{}")
	token.ok("WhoAmI", "{}")
	w.root.ok("SetPassword", `{"user": "eve", "password": "another password"}`)
	token.fails("unauthenticated", "WhoAmI", "{}")
}
