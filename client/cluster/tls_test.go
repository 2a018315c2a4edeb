package cluster_test

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/argon-cluster/argon/client/cluster"
	"github.com/argon-cluster/argon/internal/app/credential"
)

// TestTLS checks that instances of an app can connect to each other, including after their
// certificates are renewed. Instances of other apps are rejected unless named, and so are instances
// from other clusters.
func TestTLS(t *testing.T) {
	dirs := map[string]string{}
	certify := func(secret, app string, now time.Time) *cluster.Client {
		seed, err := credential.Seed([]byte(secret))
		if err != nil {
			t.Fatal(err)
		}
		ca, err := credential.Derive(seed, "1")
		if err != nil {
			t.Fatal(err)
		}
		dir, ok := dirs[secret+app]
		if !ok {
			dir = t.TempDir()
			dirs[secret+app] = dir
		}
		if _, err := ca.Renew(dir, credential.Owner{App: app, Instance: 1, Names: []string{app}}, now); err != nil {
			t.Fatal(err)
		}
		return cluster.ConnectTo(filepath.Join(dir, "cluster.sock"))
	}
	now := time.Now()
	web := certify("ours", "web", now.Add(-100*time.Hour))
	serving, err := web.TLS()
	if err != nil {
		t.Fatal(err)
	}
	also, err := web.TLS("web", "shop")
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		client        *cluster.Client
		serving       *tls.Config
		renewed, okay bool
	}{
		"expired":                {web, serving, false, false},
		"renewed":                {web, serving, true, true},
		"another app":            {certify("ours", "shop", now), serving, true, false},
		"explicitly allowed app": {certify("ours", "shop", now), also, true, true},
		"another cluster":        {certify("theirs", "web", now), also, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			if at := now.Add(-100 * time.Hour); c.renewed {
				certify("ours", "web", now)
			} else {
				certify("ours", "web", at)
			}
			asking, err := c.client.TLS("web")
			if err != nil {
				t.Fatal(err)
			}
			asking.ServerName = "web"
			a, b := net.Pipe()
			defer a.Close()
			defer b.Close()
			served := make(chan error, 1)
			go func() {
				_, err := tls.Server(a, c.serving).Write([]byte("hello"))
				_ = a.Close()
				served <- err
			}()
			said := make([]byte, 5)
			_, err = io.ReadFull(tls.Client(b, asking), said)
			_ = b.Close()
			if err = errors.Join(err, <-served); (err == nil) != c.okay {
				t.Errorf("got %v", err)
			}
		})
	}
	before, err := os.ReadFile(filepath.Join(dirs["oursweb"], credential.KeyFile))
	if err != nil {
		t.Fatal(err)
	}
	certify("ours", "web", now)
	if after, err := os.ReadFile(filepath.Join(dirs["oursweb"], credential.KeyFile)); string(after) != string(before) {
		t.Errorf("private key changed: %v", err)
	}
}
