package bench_test

import (
	"crypto"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/test/harness"
)

// The arguments of both configurations are the directory and the app's address.
const (
	caddyfile = `{
		admin off
		auto_https off
		storage file_system %[1]s
	}
	https://:8443 {
		tls %[1]s/cert.pem %[1]s/key.pem
		log {
			output file %[1]s/caddy.log
		}
		reverse_proxy %[2]s:80
	}`
	nginxConf = `daemon off; worker_processes auto; pid %[1]s/nginx.pid; events {}
	http {
		access_log %[1]s/nginx.log combined buffer=64k; keepalive_requests 1000000;
		upstream app { server %[2]s:80; keepalive 128; }
		server {
			listen 9443 ssl http2; ssl_certificate %[1]s/cert.pem; ssl_certificate_key %[1]s/key.pem; ssl_protocols TLSv1.3;
			location / { proxy_pass http://app; proxy_http_version 1.1; proxy_set_header Connection ""; }
		}
	}`
)

// BenchmarkRoutes compares the request rates of a route, Caddy and nginx in front of the same instance. All of them use
// TLS and write access logs. It also measures the route through another server.
func BenchmarkRoutes(b *testing.B) {
	harness.NeedRoot(b)
	c := harness.Up(b, devcluster.Options{Servers: 2, Netns: true})
	s := c.S(1)
	c.Argon(s, "server", "set", s.Name, "--label", "app=yes")
	c.Argon(s, "app", "run", "web", harness.Program(b), "--on-label", "app=yes")
	c.Argon(s, "route", "create", "www.example.com", "--to", "app/web:80")
	app, err := c.View(s, "web")
	must(b, err)
	dir, address := b.TempDir(), app.GetStatus().GetInstances()[0].GetSpec().GetNetworks()[0].GetAddresses()[0]
	writeKeyPair(b, dir)
	for _, args := range [][]string{
		{"caddy", "run", "--adapter", "caddyfile", "--config", c.File(fmt.Sprintf(caddyfile, dir, address))},
		{"nginx", "-e", "stderr", "-c", c.File(fmt.Sprintf(nginxConf, dir, address))},
	} {
		cmd := exec.CommandContext(b.Context(), "nice", append([]string{"-n", "5"}, args...)...) // The same as Argon's proxy.
		cmd.Env = append(os.Environ(), "HOME="+dir)
		cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
		must(b, s.InNetwork(cmd.Start))
		b.Cleanup(func() { _ = cmd.Wait() })
	}
	proxies := map[string]string{
		"argon": s.Address + ":443", "argon-relayed": c.S(2).Address + ":443", "caddy": s.Address + ":8443", "nginx": s.Address + ":9443",
	}
	for protocol, flags := range map[string][]string{"h1": {"--h1", "-c", "32"}, "h2": {"-c", "8", "-m", "4"}} {
		rates := map[string][]float64{}
		for range 3 {
			for name, at := range proxies {
				c.Eventually(name+" listens", func() bool { return c.AcceptsTCP(at) })
				rates[name] = append(rates[name], requestRate(b, c, at, flags))
			}
		}
		for name, all := range rates {
			slices.Sort(all)
			b.ReportMetric(all[1], name+"-"+protocol+"-req/s")
		}
	}
}

func writeKeyPair(b *testing.B, dir string) {
	ca, err := pki.NewCA("bench", time.Now())
	must(b, err)
	pair, err := ca.IssueWeb([]string{"www.example.com"}, time.Now())
	must(b, err)
	key, err := pki.EncodeKey(pair.PrivateKey.(crypto.Signer))
	must(b, err)
	must(b, os.WriteFile(dir+"/key.pem", key, 0o600))
	must(b, os.WriteFile(dir+"/cert.pem", pki.EncodeCertificate(pair.Leaf), 0o600))
}

var h2loadResult = regexp.MustCompile(`(?s)([\d.]+) req/s.* 0 failed.*codes: [1-9]\d* 2xx, 0 3xx, 0 4xx, 0 5xx`)

func requestRate(b *testing.B, c *harness.Cluster, at string, flags []string) float64 {
	var out []byte
	cmd := exec.CommandContext(b.Context(), "h2load", append(flags, "-D", "3", "--connect-to", at, "https://www.example.com/")...)
	must(b, c.AtClients(func() (err error) {
		out, err = cmd.CombinedOutput()
		return err
	}))
	found := h2loadResult.FindSubmatch(out)
	if found == nil {
		b.Fatalf("requests to %s failed:\n%s", at, out)
	}
	rate, err := strconv.ParseFloat(string(found[1]), 64)
	must(b, err)
	return rate
}
