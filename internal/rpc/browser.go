package rpc

import (
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/clusters"
	"github.com/argon-cluster/argon/internal/resource/logins"
	"github.com/argon-cluster/argon/internal/rpc/console"
)

// This file has what browsers need in addition to the API: the console's files, session cookies,
// security headers, and protection from cross-origin requests (docs/decisions/0093).

const (
	// A browser holds its session token in two halves. Scripts cannot read the cookie, and other
	// origins cannot read the half that the page sends in the header. A cookie alone would not do:
	// browsers send it to every port of a host, including the ports that workloads publish.
	sessionCookie = "__Host-argon-session"
	sessionHeader = "Argon-Session"

	contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data: blob:; font-src 'self'; " +
		"connect-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'self'"
)

// bearerToken returns the session or API token of a request, or "".
func bearerToken(r *http.Request) string {
	if scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " "); strings.EqualFold(scheme, "Bearer") {
		return token
	}
	if cookie, err := r.Cookie(sessionCookie); err == nil && r.Header.Get(sessionHeader) != "" {
		return r.Header.Get(sessionHeader) + cookie.Value
	}
	return ""
}

func setSessionCookie(header http.Header, value string, expires time.Time) {
	cookie := http.Cookie{
		Name: sessionCookie, Value: value, Path: "/", Expires: expires, Secure: true, HttpOnly: true,
		SameSite: http.SameSiteStrictMode,
	}
	header.Add("Set-Cookie", cookie.String())
}

// forBrowsers serves the console and its WebSockets, and passes all other requests to the API.
func (a *API) forBrowsers(api http.Handler) http.Handler {
	files := console.Handler()
	return http.NewCrossOriginProtection().Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if resource.CallerFrom(r.Context()).Server() == nil {
			setSecurityHeaders(w.Header())
		}
		switch {
		case strings.HasPrefix(r.URL.Path, webSocketPrefix+apiPrefix):
			serveWebSocket(w, r, api)
		case !isPage(r):
			api.ServeHTTP(w, r)
		case !a.redirectToVoter(w, r):
			files.ServeHTTP(w, r)
		}
	}))
}

func setSecurityHeaders(h http.Header) {
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Frame-Options", "DENY")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "same-origin")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
}

// isPage reports whether a request is for the console and not for another endpoint.
func isPage(r *http.Request) bool {
	under := func(prefix string) bool { return strings.HasPrefix(r.URL.Path, prefix) }
	return (r.Method == http.MethodGet || r.Method == http.MethodHead) &&
		!slices.ContainsFunc([]string{apiPrefix, metricsPath, clusters.InstallPath, "/debug/"}, under)
}

// redirectToVoter sends the browser to a voter if this server is confined, and reports whether it
// did. A confined server is not trusted with passwords.
func (a *API) redirectToVoter(w http.ResponseWriter, r *http.Request) bool {
	env := a.local.Env()
	if env == nil {
		return false
	}
	st := env.View.State()
	voters := peer.VotersFor(st, env.View.SourceID())
	if !record.Confined(st.Servers.Get(env.ServerID)) || len(voters) == 0 {
		return false
	}
	http.Redirect(w, r, logins.ConsoleURL(st, voters[0])+"/", http.StatusTemporaryRedirect)
	return true
}
