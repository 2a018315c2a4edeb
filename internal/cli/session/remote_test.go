package session

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

func TestLoginFollowsCARotation(t *testing.T) {
	first, second, third, foreign := newCA(t), newCA(t), newCA(t), newCA(t)
	rotations := [][]byte{succession(t, first, second), succession(t, second, third)}
	voter := record.AllRoles()
	for _, tt := range []struct {
		name          string
		saved, issuer *pki.CA
		successions   [][]byte
		roles         []argonv1.Role
		accepted      bool
	}{
		{"no rotation", first, first, nil, voter, true},
		{"one rotation", second, third, rotations, voter, true},
		{"two rotations", first, third, rotations, voter, true},
		{"missing succession", first, third, rotations[1:], voter, false},
		{"replayed successions", first, foreign, rotations, voter, false},
		{"forged succession", first, foreign, [][]byte{succession(t, foreign, foreign)}, voter, false},
		{"former CA", third, second, rotations, voter, false},
		{"confined server", first, third, rotations, nil, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := &Session{Certs: t.TempDir(), Server: serveLoginOptions(t, tt.issuer, tt.roles, tt.successions)}
			login := &client.Credentials{CA: pki.EncodeCertificate(tt.saved.Cert), Token: "token"}
			must(t, login.SaveLogin(s.Certs))
			if err := runCommand(t, s); (err == nil) != tt.accepted {
				t.Fatalf("got %v, want accepted = %t", err, tt.accepted)
			}
			want := login.CA
			if tt.accepted {
				want = pki.EncodeCertificate(tt.issuer.Cert)
			}
			saved, err := client.LoadCredentials(s.Certs)
			must(t, err)
			if string(saved.CA) != string(want) {
				t.Errorf("saved CA = %s, want %s", saved.CA, want)
			}
		})
	}
}

func runCommand(t *testing.T, s *Session) error {
	cmd := &cobra.Command{}
	cmd.SetContext(t.Context())
	return s.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		_, err := c.Auth.GetLoginOptions(ctx, &argonv1.GetLoginOptionsRequest{})
		return err
	})(cmd, nil)
}

// serveLoginOptions starts a server that implements only GetLoginOptions, and returns its address.
func serveLoginOptions(t *testing.T, ca *pki.CA, roles []argonv1.Role, successions [][]byte) string {
	key, request, err := pki.NewRequest()
	must(t, err)
	leaf, err := ca.IssueServer(request, &argonv1.Server{Meta: &argonv1.Meta{Id: "s"}, Roles: roles}, "", time.Now())
	must(t, err)
	own := tls.Certificate{PrivateKey: key, Leaf: leaf}
	bundle, err := pki.NewBundle(own, []*x509.Certificate{ca.Cert}, successions, time.Now())
	must(t, err)
	options := &argonv1.GetLoginOptionsResponse{CaCertificatePem: string(pki.EncodeCertificate(ca.Cert))}
	body, err := proto.Marshal(options)
	must(t, err)

	mux := http.NewServeMux()
	mux.HandleFunc(argonv1connect.AuthServiceGetLoginOptionsProcedure, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/proto")
		_, _ = w.Write(body)
	})
	server := httptest.NewUnstartedServer(mux)
	server.EnableHTTP2 = true
	server.TLS = &tls.Config{Certificates: []tls.Certificate{bundle.Certificate}}
	server.StartTLS()
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

func newCA(t *testing.T) *pki.CA {
	ca, err := pki.NewCA("c", time.Now())
	must(t, err)
	return ca
}

func succession(t *testing.T, former, next *pki.CA) []byte {
	cert, err := former.CertifySuccession(next, "c", 1, time.Now())
	must(t, err)
	return cert.Raw
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
