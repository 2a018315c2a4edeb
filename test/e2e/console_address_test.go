package e2e_test

import (
	"crypto"
	"crypto/x509"
	"encoding/json"
	"errors"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/test/harness"
)

const consoleName = "console.example.com"

// TestConsoleIP takes the console IP's server through each kind of failure and maintenance.
func TestConsoleIP(t *testing.T) {
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	refusesSettings(c, "invalid console IP", "--console-ip", "10.90.0.200/24")
	refusesSettings(c, "server s2 has", "--console-ip", c.S(2).Address)
	refusesSettings(c, "another host", "--console-ip", "10.90.0.254")
	refusesSettings(c, "not a host address", "--console-ip", "10.90.0.255")
	refusesSettings(c, "not a host address", "--console-ip", "192.0.2.1")
	at := c.SetConsoleIP()
	holder := c.ConsoleServer(c.S(1))
	if out, want := c.Argon(holder, "status"), "https://"+at.String()+"/ on "+holder.Name; !strings.Contains(out, want) {
		t.Errorf("status lacks %q:\n%s", want, out)
	}

	ctx := t.Context()
	moves := func(what string, err error) (former *devcluster.Server) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s: %v", what, err)
		}
		began := time.Now()
		former, holder = holder, c.ConsoleServer(c.Other(holder.Name), holder.Name)
		t.Logf("%s: %s answers after %v", what, holder.Name, time.Since(began).Round(100*time.Millisecond))
		awaitAddressGone(c, former, at.Addr())
		return former
	}
	recovers := func(s *devcluster.Server, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		c.Alive(holder, s)
		holder = c.ConsoleServer(s)
	}
	s := moves("kill", holder.Kill(ctx))
	recovers(s, s.Start(ctx))
	s = moves("freeze", holder.Pause(ctx))
	recovers(s, s.Resume())
	others := slices.DeleteFunc(slices.Clone(c.Servers()), func(s *devcluster.Server) bool { return s == holder })
	s = moves("partition", c.Partition(ctx, []*devcluster.Server{holder}, others))
	recovers(s, c.UnmuteAll(ctx))
	s = moves("stop", holder.Stop(ctx))
	recovers(s, s.Start(ctx))
	_, err := holder.Exec(ctx, "server", "drain", holder.Name)
	moves("drain", err)
	if err := holder.Kill(ctx); err != nil {
		t.Fatal(err)
	}
	s = moves("kill beside a drained server", nil)
	c.Argon(holder, "server", "rm", s.Name)

	holder = c.ConsoleServer(holder)
	c.Argon(holder, "cluster", "set", "--console-ip", "")
	awaitAddressGone(c, holder, at.Addr())
}

// TestConsoleIPFamilies fails an IPv6 address over, and a loopback address as in `argon dev up`.
func TestConsoleIPFamilies(t *testing.T) {
	for name, o := range map[string]devcluster.Options{"IPv6": {Servers: 3, Netns: true, IPv6: true}, "loopback": {Servers: 3}} {
		t.Run(name, func(t *testing.T) {
			if o.Netns {
				harness.NeedRoot(t)
			}
			c := harness.Up(t, o)
			ip := c.SetConsoleIP().Addr().String()
			awaitCertificate(c, ip, ip, clusterCA(c))
			holder := c.ConsoleServer(c.S(1))
			if err := holder.Kill(t.Context()); err != nil {
				t.Fatal(err)
			}
			c.ConsoleServer(c.Other(holder.Name), holder.Name)
		})
	}
}

// TestConsoleCertificate serves a certificate from the cluster CA, an uploaded one, and one from
// Pebble, the ACME test CA.
func TestConsoleCertificate(t *testing.T) {
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
	set := func(args ...string) { c.Argon(c.S(1), append([]string{"cluster", "set"}, args...)...) }
	ip, own := c.SetConsoleIP().Addr().String(), clusterCA(c)
	set("--console-name", consoleName)
	awaitCertificate(c, ip, consoleName, own)
	awaitCertificate(c, ip, ip, own)

	const outside = "10.90.0.254"
	upload, other := writeCertificate(t, consoleName, c.S(2).Address, pki.ServerHostname), writeCertificate(t, outside)
	refusesSettings(c, "does not match", "--console-cert", upload.cert, "--console-key", other.key)
	refusesSettings(c, consoleName, "--console-cert", other.cert, "--console-key", other.key)
	set("--console-cert", upload.cert, "--console-key", upload.key)
	awaitCertificate(c, ip, consoleName, upload.caPEM)
	awaitCertificate(c, c.S(2).Address, consoleName, upload.caPEM)
	awaitCertificate(c, c.S(2).Address, c.S(2).Address, own)
	awaitCertificate(c, ip, pki.ServerHostname, own)
	awaitConsoleWarning(c, "console certificate expires")
	set("--console-cert", "")
	awaitCertificate(c, ip, consoleName, own)

	p := startPebble(c, outside, other)
	p.resolveTo(ip)
	set("--acme-directory", "https://"+outside+":14000/dir", "--acme-ca", other.ca, "--acme-email", "ops@example.com", "--acme-http-port", "81")
	awaitConsoleWarning(c, "acme-challenge") // Pebble connects to port 80.
	set("--acme-http-port", "80")
	first := awaitCertificate(c, ip, consoleName, p.rootPEM)
	refusesSettings(c, "managed by ACME", "--console-cert", upload.cert, "--console-key", upload.key)
	c.Eventually("the certificate is renewed", func() bool { return !first.Equal(awaitCertificate(c, ip, consoleName, p.rootPEM)) })

	p.resolveTo(c.S(3).Address)
	set("--console-ip", "", "--console-name", "voters.example.com")
	awaitCertificate(c, c.S(2).Address, "voters.example.com", p.rootPEM)
	set("--acme-directory", "")
	awaitCertificate(c, c.S(2).Address, "voters.example.com", own)
}

func refusesSettings(c *harness.Cluster, want string, args ...string) {
	c.T.Helper()
	_, got, _ := strings.Cut(c.ArgonFails(c.S(1), append([]string{"cluster", "set"}, args...)...), "exit status")
	if !strings.Contains(got, want) {
		c.T.Errorf("cluster set %q: got %q, want %q", args, got, want)
	}
}

// awaitAddressGone waits until a server's kernel no longer has an address.
func awaitAddressGone(c *harness.Cluster, s *devcluster.Server, ip netip.Addr) {
	c.T.Helper()
	c.Eventually(s.Name+" no longer has "+ip.String(), func() bool {
		out, err := exec.Command("ip", "-n", s.Namespace(), "address", "show", "to", ip.String()).Output()
		return err == nil && len(out) == 0
	})
}

func clusterCA(c *harness.Cluster) string {
	c.T.Helper()
	res, err := c.Status(c.S(1))
	if err != nil {
		c.T.Fatal(err)
	}
	return res.GetCluster().GetCaCertificatePem()
}

func awaitCertificate(c *harness.Cluster, ip, host, caPEM string) (leaf *x509.Certificate) {
	c.T.Helper()
	c.Eventually(ip+" has a certificate for "+host+" from the expected CA", func() bool {
		leaf, _ = c.Handshake(ip, host, caPEM)
		return leaf != nil
	})
	return leaf
}

func awaitConsoleWarning(c *harness.Cluster, text string) {
	c.T.Helper()
	c.Eventually("a warning mentions "+text, func() bool {
		res, _ := c.Status(c.S(1))
		return strings.Contains(strings.Join(res.GetWarnings(), "\n"), text)
	})
}

// certificateFiles holds the paths of a certificate, its key and its CA, and the CA itself.
type certificateFiles struct{ cert, key, ca, caPEM string }

// writeCertificate creates a CA, and a certificate that expires in a day.
func writeCertificate(t *testing.T, hosts ...string) certificateFiles {
	t.Helper()
	issued := time.Now().Add(24*time.Hour - pki.CertificateLifetime)
	ca, err := pki.NewCA("external", issued)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := ca.IssueWeb(hosts, issued)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	f := certificateFiles{dir + "/cert.pem", dir + "/key.pem", dir + "/ca.pem", string(pki.EncodeCertificate(ca.Cert))}
	key, err := pki.EncodeKey(pair.PrivateKey.(crypto.Signer))
	if err := errors.Join(err, os.WriteFile(f.key, key, 0o600), os.WriteFile(f.cert, pki.EncodeCertificate(pair.Leaf), 0o600), os.WriteFile(f.ca, []byte(f.caPEM), 0o600)); err != nil {
		t.Fatal(err)
	}
	return f
}

// pebble is an ACME CA and its DNS server, in the network of the cluster's clients.
type pebble struct {
	c       *harness.Cluster
	rootPEM string
}

// startPebble starts a CA whose certificates are valid for 30 seconds. It asks the DNS server at the given address, or else
// its own.
func startPebble(c *harness.Cluster, address string, https certificateFiles, dnsServer ...string) pebble {
	path := filepath.Join(c.T.TempDir(), "pebble.json")
	config, err := json.Marshal(map[string]any{"pebble": map[string]any{
		"listenAddress": address + ":14000", "managementListenAddress": address + ":15000",
		"certificate": https.cert, "privateKey": https.key, "httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": 30,
	}})
	if err := errors.Join(err, os.WriteFile(path, config, 0o600)); err != nil {
		c.T.Fatal(err)
	}
	for _, args := range [][]string{
		{"pebble-challtestsrv", "-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6="},
		{"pebble", "-config", path, "-dnsserver", append(dnsServer, "127.0.0.1:8053")[0]},
	} {
		cmd := exec.CommandContext(c.T.Context(), args[0], args[1:]...)
		cmd.Env = append(os.Environ(), "PEBBLE_VA_NOSLEEP=1")
		if err := c.AtClients(cmd.Start); err != nil {
			c.T.Fatal(err)
		}
		c.T.Cleanup(func() { _ = cmd.Wait() }) // The test's context kills the process.
	}
	p := pebble{c: c}
	p.rootPEM = p.curl("--cacert", https.ca, "https://"+address+":15000/roots/0")
	return p
}

// resolveTo makes the CA resolve every name to an address.
func (p pebble) resolveTo(ip string) {
	p.curl("--data", `{"ip":"`+ip+`"}`, "http://127.0.0.1:8055/set-default-ipv4")
}

func (p pebble) curl(args ...string) string {
	var out strings.Builder
	p.c.Eventually("Pebble answers", func() bool {
		out.Reset()
		cmd := exec.Command("curl", append([]string{"--fail", "--silent", "--noproxy", "*"}, args...)...)
		cmd.Stdout = &out
		return p.c.AtClients(cmd.Run) == nil
	})
	return out.String()
}
