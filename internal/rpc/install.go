package rpc

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net/http"
	"os"
	"runtime"
	"strings"
	"text/template"
	"time"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/install"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/clusters"
)

// This file serves the install script and binary, which a new server fetches with only a shell and
// curl. The install command pins this server's key, which prevents impersonation, and the token in
// the URL authorizes the request. See decision 0028.

// installTimeout bounds the time to send the binary.
const installTimeout = 10 * time.Minute

//go:embed install.sh
var installText string

var installTemplate = template.Must(template.New("install.sh").Parse(installText))

// installScript sends the install script. On failure it sends a script that prints the error,
// because the response is piped into a shell.
func (a *API) installScript(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/x-shellscript; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	env, err := a.mayInstall(r)
	if err != nil {
		fmt.Fprintf(w, "echo 'argon: %s' >&2\nexit 1\n", strings.ReplaceAll(oneLine(err), "'", `'\''`))
		return
	}
	address := clusters.APIAddress(env.View.State().Servers.Get(env.ServerID))
	token := r.PathValue("token")
	err = installTemplate.Execute(w, map[string]string{
		"Cluster": env.View.State().Cluster.GetName(), "Address": address, "Token": token, "Machine": install.Architectures[runtime.GOARCH],
		"Fetch": fmt.Sprintf("curl -fsSk --pinnedpubkey 'sha256//%s' 'https://%s%s%s/argon'",
			env.Members.KeyPin(), address, clusters.InstallPath, token),
	})
	if err != nil {
		a.log.Debug("failed to send install script", "err", err)
	}
}

// installBinary sends this server's executable.
func (a *API) installBinary(w http.ResponseWriter, r *http.Request) {
	if _, err := a.mayInstall(r); err != nil {
		a.writeHTTPError(w, r, err)
		return
	}
	// This is the running executable, even if an upgrade has replaced it on disk.
	f, err := os.Open("/proc/self/exe")
	if err != nil {
		a.log.Error("failed to open own executable", "err", err)
		http.Error(w, "this server cannot read its own executable: "+oneLine(err), http.StatusInternalServerError)
		return
	}
	defer f.Close()
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(installTimeout))
	w.Header().Set("Content-Type", "application/octet-stream")
	r.Header.Del("Range") // It can ask for thousands of parts.
	http.ServeContent(w, r, "", time.Time{}, f)
}

// mayInstall returns an error unless the request has a valid join token.
func (a *API) mayInstall(r *http.Request) (*resource.Env, error) {
	env, err := a.env()
	if err != nil {
		return nil, err
	}
	ctx, cancel := env.Store.WithTimeout(r.Context())
	defer cancel()
	err = env.Members.CheckToken(ctx, r.PathValue("token"))
	switch {
	case err == nil:
		return env, nil
	case catalog.Unavailable(err) || errors.Is(err, context.DeadlineExceeded):
		return nil, resource.QuorumError(r.Context(), err)
	}
	return nil, resource.Errorf(resource.ReasonNotAllowed, "%w", err)
}

func oneLine(err error) string {
	var coded *connect.Error
	if errors.As(err, &coded) {
		return strings.Join(strings.Fields(coded.Message()), " ")
	}
	return strings.Join(strings.Fields(err.Error()), " ")
}
