package rpc

import (
	"bytes"
	"crypto/sha256"
	"io"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/install"
	"github.com/argon-cluster/argon/internal/resource/clusters"
)

// fetch makes a GET request without a client certificate.
func (w *fixture) fetch(client *http.Client, url string) (int, []byte) {
	w.t.Helper()
	req, err := http.NewRequestWithContext(w.t.Context(), http.MethodGet, url, nil)
	w.must(err)
	res, err := client.Do(req)
	w.must(err)
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	w.must(err)
	return res.StatusCode, body
}

// A new server gets the install script and the binary only with a valid token.
func TestInstallByToken(t *testing.T) {
	w := newFixture(t)
	s := w.anonymousServer()
	token, err := call(t, w.cluster.CreateToken, &argonv1.CreateTokenRequest{Servers: 2})
	w.must(err)
	command := token.GetInstallCommand()
	for _, part := range []string{"sha256//" + fakeMembers{}.KeyPin() + " ", "https://127.0.0.1:7440" + clusters.InstallPath + token.GetToken() + " | sh"} {
		if !strings.Contains(command, part) {
			t.Errorf("%q lacks %q", command, part)
		}
	}
	_, script := w.fetch(s.Client(), s.URL+clusters.InstallPath+token.GetToken())
	for _, part := range []string{"server install --join 127.0.0.1:7440", "\t\t" + token.GetToken() + "\n", clusters.InstallPath + token.GetToken() + "/argon'", install.Architectures[runtime.GOARCH]} {
		if !bytes.Contains(script, []byte(part)) {
			t.Errorf("the script lacks %q:\n%s", part, script)
		}
	}
	if out, err := shell(t, script, "-n"); err != nil {
		t.Errorf("script syntax check: %v: %s", err, out)
	}
	own, err := os.ReadFile("/proc/self/exe")
	w.must(err)
	if status, app := w.fetch(s.Client(), s.URL+clusters.InstallPath+token.GetToken()+"/argon"); status != http.StatusOK || sha256.Sum256(app) != sha256.Sum256(own) {
		t.Errorf("binary download: status %d, %d bytes", status, len(app))
	}

	if status, body := w.fetch(s.Client(), s.URL+clusters.InstallPath+"argon1.y/argon"); status != http.StatusForbidden || len(body) > 200 {
		t.Errorf("a bad token got %d, %d bytes", status, len(body))
	}
	// The script is piped into a shell, so it must print the error and fail.
	_, script = w.fetch(s.Client(), s.URL+clusters.InstallPath+"argon1.y")
	if out, err := shell(t, script); err == nil || string(out) != "argon: token refused: it's not one\n" {
		t.Errorf("a bad token: %v, %q", err, out)
	}
	_, err = call(t, w.cluster.CreateToken, &argonv1.CreateTokenRequest{Servers: 1001})
	wantError(t, err, connect.CodeInvalidArgument, "limit 1000")
}

func shell(t *testing.T, script []byte, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(t.Context(), "sh", args...)
	cmd.Stdin = bytes.NewReader(script)
	return cmd.CombinedOutput()
}
