package credential_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/argon-cluster/argon/internal/app/credential"
)

var web2 = credential.Owner{App: "web", Instance: 2, Names: []string{"web", "web-2"}, Addresses: []netip.Addr{netip.MustParseAddr("10.7.0.2")}}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func caOf(t *testing.T, key string) *credential.CA {
	t.Helper()
	seed, err := credential.Seed([]byte(key))
	check(t, err)
	a, err := credential.Derive(seed, "cluster")
	check(t, err)
	return a
}

func contents(t *testing.T, dir, name string) []byte {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(dir, name))
	check(t, err)
	return data
}

// leafIn loads a directory's certificate, and fails if the key does not match.
func leafIn(t *testing.T, dir string) *x509.Certificate {
	t.Helper()
	pair, err := tls.X509KeyPair(contents(t, dir, credential.CertificateFile), contents(t, dir, credential.KeyFile))
	check(t, err)
	return pair.Leaf
}

func renewedDir(t *testing.T, key string, now time.Time) string {
	t.Helper()
	dir := t.TempDir()
	_, err := caOf(t, key).Renew(dir, web2, now)
	check(t, err)
	return dir
}

func TestCertificate(t *testing.T) {
	now := time.Now()
	leaf := leafIn(t, renewedDir(t, "key", now))
	if len(leaf.URIs) != 1 || leaf.URIs[0].String() != "argon://app/web/2" || leaf.IsCA {
		t.Errorf("got URIs %v, CA = %v", leaf.URIs, leaf.IsCA)
	}
	for _, tt := range []struct {
		name, key, host string
		after           time.Duration
		valid           bool
	}{
		{"CA derived on another server", "key", "web-2", 0, true},
		{"address", "key", "10.7.0.2", 0, true},
		{"slow clock", "key", "web", -23 * time.Hour, true},
		{"one missed renewal", "key", "web", 71 * time.Hour, true},
		{"expired", "key", "web", 73 * time.Hour, false},
		{"another name", "key", "db", 0, false},
		{"CA of another cluster", "other key", "web", 0, false},
	} {
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM(contents(t, renewedDir(t, tt.key, now), credential.CAFile))
		for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
			_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: tt.host, CurrentTime: now.Add(tt.after), KeyUsages: []x509.ExtKeyUsage{usage}})
			if (err == nil) != tt.valid {
				t.Errorf("%s: got error %v, want valid = %v", tt.name, err, tt.valid)
			}
		}
	}
}

func TestRenew(t *testing.T) {
	now, a := time.Now(), caOf(t, "key")
	dir := renewedDir(t, "key", now)
	key, first := contents(t, dir, credential.KeyFile), leafIn(t, dir)

	failure := errors.New("no voter")
	_, err := credential.RenewWith(dir, now, func([]byte) (credential.Signed, error) { return credential.Signed{}, failure })
	if !errors.Is(err, failure) || !leafIn(t, dir).Equal(first) {
		t.Errorf("a failed renewal returned %v, or replaced the certificate", err)
	}

	next, err := credential.RenewWith(dir, now, func(publicKey []byte) (credential.Signed, error) { return a.Sign(web2, publicKey, now) })
	check(t, err)
	if second := leafIn(t, dir); second.Equal(first) || !next.After(now) || !next.Before(second.NotAfter) {
		t.Errorf("the certificate is unchanged, or the next renewal at %v is outside its validity", next)
	}
	if !bytes.Equal(contents(t, dir, credential.KeyFile), key) {
		t.Error("the renewal replaced the private key")
	}

	check(t, os.Remove(filepath.Join(dir, credential.KeyFile)))
	check(t, os.WriteFile(filepath.Join(dir, credential.KeyFile), []byte("damaged"), 0o600))
	_, err = a.Renew(dir, web2, now)
	check(t, err)
	leafIn(t, dir)
}

func TestSignRejectsBadKeys(t *testing.T) {
	other, err := x509.MarshalPKIXPublicKey(make(ed25519.PublicKey, ed25519.PublicKeySize))
	check(t, err)
	for name, key := range map[string][]byte{"empty": nil, "garbage": []byte("garbage"), "another algorithm": other} {
		if _, err := caOf(t, "key").Sign(web2, key, time.Now()); !errors.Is(err, credential.ErrPublicKey) {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestKeepLogsFailures(t *testing.T) {
	for _, hasCertificate := range []bool{false, true} {
		dir := t.TempDir()
		if hasCertificate {
			dir = renewedDir(t, "key", time.Now())
		}
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var log strings.Builder
			attempts := 0
			run := credential.Keep(ctx, dir, slog.New(slog.NewTextHandler(&log, nil)), func(context.Context) (time.Time, error) {
				switch attempts++; {
				case attempts >= 2 && attempts <= 100:
					return time.Time{}, errors.New("disk is full")
				case attempts > 100:
					cancel()
				}
				return time.Now().Add(24 * time.Hour), nil
			})
			if (attempts == 0) != hasCertificate {
				t.Errorf("%d attempts before the container starts, with a certificate: %v", attempts, hasCertificate)
			}
			run()
			if strings.Count(log.String(), "disk is full") != 2 || strings.Count(log.String(), "msg=\"renewed") != 1 {
				t.Errorf("want two warnings for 99 failures, and the recovery; got\n%s", &log)
			}
		})
	}
}
