package e2e_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

const (
	siteHost = "www.example.com"
	// clientAddress is the address of the tests in the network of a cluster with namespaces.
	clientAddress = "10.90.0.254"
)

type routeCluster struct{ imageCluster }

func startRouteCluster(t *testing.T, servers int) routeCluster {
	harness.NeedRoot(t)
	c := routeCluster{imageCluster{harness.Up(t, devcluster.Options{Servers: servers, Netns: true}), t.TempDir()}}
	c.prints("app run web "+harness.Program(t)+" --instances 2 --health http:80/ --stop-timeout 1s -- first", "")
	return c
}

// prints ends the test after a failure, because the following steps would only wait.
func (c routeCluster) prints(line, pattern string) {
	c.T.Helper()
	if c.imageCluster.prints(line, pattern); c.T.Failed() {
		c.T.FailNow()
	}
}

// browser returns a client that reaches every host at an IP address, and trusts a CA.
func (c routeCluster) browser(ip, caPEM string) *http.Client {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(caPEM))
	transport := &http.Transport{ForceAttemptHTTP2: true, TLSClientConfig: &tls.Config{RootCAs: roots}}
	transport.DialContext = func(ctx context.Context, network, address string) (net.Conn, error) {
		_, port, _ := net.SplitHostPort(address)
		return c.DialContext(ctx, network, net.JoinHostPort(ip, port))
	}
	c.T.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: time.Minute}
}

// request returns "STATUS BODY" or the error, and the server's certificate.
func request(browser *http.Client, method, url string) (string, *x509.Certificate) {
	req, _ := http.NewRequest(method, url, nil) //nolint:noctx // The client has a timeout.
	res, err := browser.Do(req)
	if err != nil {
		return err.Error(), nil
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err != nil || res.TLS == nil {
		return fmt.Sprint(res.StatusCode, " without TLS or a body: ", err), nil
	}
	return fmt.Sprintf("%d %s", res.StatusCode, body), res.TLS.PeerCertificates[0]
}

func (c routeCluster) awaitPage(browser *http.Client, url, pattern string) (leaf *x509.Certificate) {
	c.T.Helper()
	var got string
	defer func() {
		if c.T.Failed() {
			c.T.Logf("%s: %s", url, got)
		}
	}()
	c.Eventually(url+" matches "+pattern, func() bool {
		browser.CloseIdleConnections()
		got, leaf = request(browser, http.MethodGet, url)
		return regexp.MustCompile(pattern).MatchString(got)
	})
	return leaf
}

// withoutFailures sends requests through each of the browsers before, during and after an operation.
func (c routeCluster) withoutFailures(what, method string, browsers []*http.Client, operation func()) {
	c.T.Helper()
	var clients sync.WaitGroup
	var done atomic.Bool
	var sent, failed atomic.Int64
	send := func(browser *http.Client) {
		if n := sent.Add(1); n%16 == 0 {
			browser.CloseIdleConnections()
		}
		if got, _ := request(browser, method, "https://"+siteHost+"/"); !strings.HasPrefix(got, "200 ") && failed.Add(1) < 5 {
			c.T.Errorf("%s: %s", what, got)
		}
	}
	for _, browser := range browsers {
		send(browser)
		clients.Go(func() {
			for ; !done.Load(); time.Sleep(5 * time.Millisecond) {
				send(browser)
			}
			send(browser)
		})
	}
	defer func() {
		done.Store(true)
		clients.Wait()
		c.T.Logf("%s: %d of %d requests failed", what, failed.Load(), sent.Load())
	}()
	operation()
}

func (c routeCluster) proxyPID(s *devcluster.Server) (pid int) {
	c.T.Helper()
	c.Eventually(s.Name+" has a proxy", func() bool {
		pid = c.ProxyPID(s)
		return pid != 0
	})
	return pid
}

// TestRoutes serves an app through maintenance and faults.
func TestRoutes(t *testing.T) {
	t.Parallel()
	c := startRouteCluster(t, 3)
	ctx, ca := t.Context(), clusterCA(c.Cluster)
	c.prints("route create "+siteHost+" --to app/web:80", "cluster CA +ready")
	var browsers []*http.Client
	for _, s := range c.Servers() {
		browsers = append(browsers, c.browser(s.Address, ca))
	}
	c.awaitPage(browsers[0], "http://"+siteHost+"/", "^200 .* first")
	c.prints("route logs "+siteHost, "s1 +"+clientAddress+" +200 .* GET /")
	c.refuses("app rm web --force --yes", "used by route "+siteHost)
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", c.proxyPID(c.S(1))))
	must(t, err)
	if !regexp.MustCompile(`(?s)Uid:(\t[1-9]\d+){4}\n.*CapPrm:\t0+\n.*NoNewPrivs:\t1`).Match(status) {
		t.Errorf("the proxy has privileges:\n%s", status)
	}

	c.withoutFailures("rolling update", http.MethodPost, browsers, func() { c.prints("app update web -- second", "") })
	c.awaitPage(browsers[0], "https://"+siteHost+"/", "^200 .* second")
	drained := c.serverOfInstance()
	c.withoutFailures("drain", http.MethodPost, browsers, func() { c.prints("server drain --yes "+drained, "") })
	c.write("compose.yaml", `{name: shop, services: {a: {image: web, command: third,
		x-argon: {routes: [{host: %s/admin, port: 80, allow: [192.0.2.0/24]}]}}}}`, siteHost)
	c.withoutFailures("route change", http.MethodPost, browsers, func() {
		c.prints("apply -f .", "")
		c.prints("apply -f .", "nothing to change")
		c.awaitPage(browsers[0], "https://"+siteHost+"/admin", "^403")
		c.prints("route show "+siteHost+"/admin", "192.0.2.0/24")
		c.prints("route set "+siteHost+" --to app/shop-a:80", "")
		c.awaitPage(browsers[1], "https://"+siteHost+"/", "^200 .* third")
	})
	c.withoutFailures("restart of the only instance", http.MethodGet, browsers, func() { c.prints("app restart shop-a", "") })
	c.prints("route set "+siteHost+" --to app/web:80", "")
	c.prints("delete -f . --yes", "")
	c.prints("server activate "+drained, "")

	c.withoutFailures("daemon restarts", http.MethodPost, browsers, func() {
		for _, s := range c.Servers() {
			c.restartDaemon(s)
		}
	})
	first := c.proxyPID(c.S(1))
	must(t, syscall.Kill(first, syscall.SIGKILL))
	c.Eventually("the proxy is restarted", func() bool { return c.proxyPID(c.S(1)) != first })
	c.awaitPage(browsers[0], "https://"+siteHost+"/", "^200")

	lost := c.ByName(c.serverOfInstance())
	survivor := c.Other(lost.Name)
	c.withoutFailures("loss of a server", http.MethodGet, []*http.Client{c.browser(survivor.Address, ca)}, func() {
		must(t, lost.Kill(ctx))
		c.Eventually("both instances run again", func() bool {
			r, _ := client.Get[*argonv1.Route](ctx, c.API(survivor), siteHost)
			return len(r.GetStatus().GetServers()) == 2 && r.GetStatus().GetHealthyBackends() == 2
		})
	})
	c.Argon(survivor, "route", "rm", siteHost)
	c.Eventually("the proxy stops with the last route", func() bool { return c.ProxyPID(survivor) == 0 })
}

func (c routeCluster) awaitLog(s *devcluster.Server, text string) {
	c.T.Helper()
	c.Eventually(s.Name+" logs "+text, func() bool {
		log, _ := os.ReadFile(s.LogPath())
		return strings.Contains(string(log), text)
	})
}

func (c routeCluster) serverOfInstance() string {
	app, err := c.View(c.S(1), "web")
	must(c.T, err)
	return app.GetStatus().GetInstances()[0].GetStatus().GetServerName()
}

func (c routeCluster) restartDaemon(s *devcluster.Server) {
	before, err := s.PIDs(devcluster.Daemon)
	must(c.T, err)
	must(c.T, s.Reload())
	c.Eventually(s.Name+" has a new daemon", func() bool {
		now, _ := s.PIDs(devcluster.Daemon)
		_, err := s.Exec(c.T.Context(), "route", "ls")
		return len(now) == 1 && now[0] != before[0] && err == nil
	})
}

// TestRouteFaults covers the console IP, a machine, a confined server, a port that is in use, and the loss of quorum.
func TestRouteFaults(t *testing.T) {
	c := startRouteCluster(t, 4)
	ctx, ca, url := t.Context(), clusterCA(c.Cluster), "https://"+siteHost+"/"
	var squatter net.Listener
	must(t, c.S(2).InNetwork(func() (err error) {
		squatter, err = net.Listen("tcp", ":443")
		return err
	}))
	c.prints("server set s4 --roles compute,store", "")
	c.awaitLog(c.S(4), "following the catalog from another server")
	c.prints("server set s4 --label far=yes", "")
	c.prints("app run far --image web --on-label far=yes -- far", "")
	c.prints("route create "+siteHost+" --to app/far:80", "ready")
	awaitConsoleWarning(c.Cluster, "server s2 cannot serve routes: listen tcp :443")
	must(t, squatter.Close())
	c.awaitPage(c.browser(c.S(2).Address, ca), url, "^200 .* far")
	config, err := os.ReadFile(c.S(4).Dir + "/run/proxy/config.json")
	if err != nil || strings.Contains(string(config), siteHost) || c.AcceptsTCP(c.S(4).Address+":443") {
		t.Errorf("the confined server accepts requests or knows the site: %v, %s", err, config)
	}

	c.prints("image import tiny "+harness.TinyImage(t), "")
	c.prints("machine create vm --image tiny --memory 128MiB --network default", "")
	c.prints("route set "+siteHost+" --to machine/vm:80", "")
	first := []*http.Client{c.browser(c.S(1).Address, ca)}
	c.awaitPage(first[0], url, "^200 .*count")
	c.withoutFailures("live migration", http.MethodGet, first, func() { c.Migrate(c.S(1), "vm", c.Other(c.Running(c.S(1), "vm"))) })
	c.prints("machine rename vm renamed", "")
	c.prints("route ls", "machine/renamed:80")
	c.prints("route set "+siteHost+" --to app/far:80", "")
	c.prints("machine rm renamed --force --yes", "")

	floating := c.browser(c.SetConsoleIP().Addr().String(), ca)
	c.awaitPage(floating, url, "^200 .* far")
	lost := c.ConsoleServer(c.S(1))
	must(t, lost.Kill(ctx))
	second := c.ConsoleServer(c.Other(lost.Name, "s4"), lost.Name)
	c.awaitPage(floating, url, "^200 .* far")

	last := c.Other(lost.Name, second.Name, "s4")
	c.Argon(last, "cluster", "ha", "pause") // The instance then keeps running without quorum.
	browser := []*http.Client{c.browser(last.Address, ca)}
	c.withoutFailures("loss of quorum", http.MethodPost, browser, func() {
		must(t, second.Kill(ctx))
		must(t, last.Kill(ctx, devcluster.Daemon))
		c.awaitLog(last, "from the last known state")
		c.ArgonFails(last, "route", "rm", siteHost)
	})
	must(t, syscall.Kill(c.proxyPID(last), syscall.SIGKILL))
	c.awaitPage(browser[0], url, "^200 .* far")
}

// TestRouteCertificates obtains certificates from Pebble with each type of challenge, and uses and restores an uploaded one.
func TestRouteCertificates(t *testing.T) {
	c := startRouteCluster(t, 3)
	zone := c.startZone()
	https := writeCertificate(t, clientAddress)
	p := startPebble(c.Cluster, clientAddress, https, zoneAddress)
	c.prints("cluster set --acme-directory https://"+clientAddress+":14000/dir --acme-ca "+https.ca, "")
	var browsers []*http.Client
	for _, s := range c.Servers() {
		browsers = append(browsers, c.browser(s.Address, p.rootPEM))
	}
	serves := func(host string) { c.awaitPage(browsers[1], "https://"+host+"/", "^200") }
	for host, blocked := range map[string]string{"http.example.com": "443", "alpn.example.com": "80"} {
		c.locally(c.Outside() + " iptables-legacy -A OUTPUT -p tcp --dport " + blocked + " -j REJECT")
		c.prints("route create "+host+" --to app/web:80", "ACME +ready")
		c.locally(c.Outside() + " iptables-legacy -F OUTPUT")
		serves(host)
		c.prints("route rm "+host, "")
	}

	c.prints("route create "+siteHost+" --to app/web:80", "ACME +ready")
	c.withoutFailures("renewal", http.MethodPost, browsers, func() {
		url := "https://" + siteHost + "/"
		old := c.awaitPage(browsers[0], url, "^200")
		c.Eventually("all servers have the same new certificate", func() bool {
			leaf := c.awaitPage(browsers[0], url, "^200")
			return !leaf.Equal(old) && leaf.Equal(c.awaitPage(browsers[1], url, "^200")) && leaf.Equal(c.awaitPage(browsers[2], url, "^200"))
		})
	})
	c.prints("cluster set --console-name "+consoleName, "")
	awaitCertificate(c.Cluster, c.S(1).Address, consoleName, p.rootPEM) // The proxy answers the challenge.

	c.refuses("route create *.lan.example.com --to app/web:80", "needs a domain with a DNS provider")
	const domain = `{kind: domain, name: lan.example.com, spec: {dnsProvider: rfc2136, dnsResolvers: ["%s"],
		dnsCredentials: '{"server": "%[1]s", "key_name": "argon", "key_alg": "hmac-sha256", "key": "%s"}'}}`
	c.write("domain.yaml", domain, zoneAddress, "d3Jvbmc=")
	c.prints("apply -f domain.yaml", "")
	awaitConsoleWarning(c.Cluster, "did not add the record")
	c.write("domain.yaml", domain, zoneAddress, zoneKey)
	c.prints("apply -f domain.yaml", "")
	c.prints("apply -f domain.yaml", "nothing to change")
	serves("any.lan.example.com")
	c.Eventually("the challenge's record is removed", func() bool { return zone.Load() == nil })

	upload := writeCertificate(t, "*.example.org")
	c.refuses("domain create example.org --cert "+upload.cert+" --key "+https.key, "does not match")
	c.prints("domain create example.org --cert "+upload.cert+" --key "+upload.key, "")
	c.refuses("route create example.org --to app/web:80", "is not valid for example.org")
	c.prints("route create www.example.org --to app/web:80", "uploaded +ready")
	c.awaitPage(c.browser(c.S(3).Address, upload.caPEM), "https://www.example.org/", "^200")
	awaitConsoleWarning(c.Cluster, "certificate for www.example.org expires")

	c.NewBackupTarget()
	c.prints("backup create cluster app/web", "")
	c.prints("route rm www.example.org", "")
	c.prints("domain rm example.org", "")
	c.prints("backup restore cluster", "")
	c.prints("app stop web", "")
	c.prints("backup restore app/web --replace", "")
	c.awaitPage(c.browser(c.S(3).Address, upload.caPEM), "https://www.example.org/", "^200")

	c.prints("cluster set --acme-directory=", "")
	c.awaitPage(c.browser(c.S(3).Address, clusterCA(c.Cluster)), "https://"+siteHost+"/", "^200")
}

const zoneAddress, zoneKey = clientAddress + ":5353", "c2VjcmV0"

// startZone serves example.com, in which every name has the address of s2, and accepts signed updates of one TXT record
// (RFC 2136). It returns that record.
func (c routeCluster) startZone() *atomic.Pointer[dns.TXT] {
	var txt atomic.Pointer[dns.TXT]
	handler := dns.HandlerFunc(func(w dns.ResponseWriter, req *dns.Msg) {
		res, q := new(dns.Msg).SetReply(req), req.Question[0]
		header := dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: dns.ClassINET}
		switch record := txt.Load(); {
		case req.Opcode == dns.OpcodeUpdate && (req.IsTsig() == nil || w.TsigStatus() != nil):
			res.Rcode = dns.RcodeRefused
		case req.Opcode == dns.OpcodeUpdate && req.Ns[0].Header().Class == dns.ClassINET:
			txt.Store(req.Ns[0].(*dns.TXT))
		case req.Opcode == dns.OpcodeUpdate:
			txt.Store(nil)
		case q.Qtype == dns.TypeA:
			res.Answer = []dns.RR{&dns.A{Hdr: header, A: net.ParseIP(c.S(2).Address)}}
		case q.Qtype == dns.TypeSOA && q.Name == "example.com.":
			res.Answer = []dns.RR{&dns.SOA{Hdr: header, Ns: q.Name, Mbox: q.Name}}
		case q.Qtype == dns.TypeTXT && record != nil && record.Hdr.Name == q.Name:
			res.Answer = []dns.RR{record}
		}
		_ = w.WriteMsg(res)
	})
	var servers [2]dns.Server
	must(c.T, c.AtClients(func() (err error) {
		if servers[0].Listener, err = net.Listen("tcp", zoneAddress); err == nil {
			servers[1].PacketConn, err = net.ListenPacket("udp", zoneAddress)
		}
		return err
	}))
	for i := range servers {
		s := &servers[i]
		s.Handler, s.TsigSecret = handler, map[string]string{"argon.": zoneKey}
		s.MsgAcceptFunc = func(dns.Header) dns.MsgAcceptAction { return dns.MsgAccept }
		go s.ActivateAndServe() //nolint:errcheck // Shutdown ends it.
		c.T.Cleanup(func() { _ = s.Shutdown() })
	}
	return &txt
}

// TestPrometheusApp runs Debian's Prometheus as an app that scrapes all servers with a token, and queries it through a route.
func TestPrometheusApp(t *testing.T) {
	c := startRouteCluster(t, 3)
	ca := clusterCA(c.Cluster)
	c.prints("user create prometheus --no-password", "")
	c.prints("role grant viewer --user prometheus --cluster", "")
	c.write("token", "%s", c.Argon(c.S(1), "api-token", "create", "--user", "prometheus"))
	c.write("ca.pem", "%s", ca)
	c.write("prometheus.yml", `scrape_configs:
  - job_name: argon
    scrape_interval: 2s
    scheme: https
    proxy_url: http://127.0.0.1:17440
    authorization: {credentials_file: /run/secrets/token}
    tls_config: {ca_file: /ca.pem, server_name: server.argon.internal}
    static_configs: [{targets: ["s1:7440", "s2:7440", "%s:7440", "s1:7441"]}]
`, c.S(3).Address)
	c.locally(`p=$(command -v prometheus); tar -chf root.tar ca.pem prometheus.yml $p $(ldd $p | grep -o '/[^ ]*')`)
	c.prints("image import prometheus root.tar --format app", "")
	c.prints("secret set token --file token", "")
	const command = " --image prometheus --secret token -- /usr/bin/prometheus --config.file /prometheus.yml --storage.tsdb.path /data"
	c.prints("app run allowed --api-access"+command, "")
	c.prints("app run denied"+command, "")
	c.prints("route create allowed.example.com --to app/allowed:9090", "")
	c.prints("route create denied.example.com --to app/denied:9090", "")
	browser := c.browser(c.S(2).Address, ca)
	for query, want := range map[string]string{
		"allowed.example.com/api/v1/query?query=sum(up)":                                                 `"3"\]`,
		"allowed.example.com/api/v1/query?query=sum(argon_route_requests_total{code='2xx'})%20>bool%200": `"1"\]`,
		"allowed.example.com/api/v1/targets":                                                             "Only the API port",
		"denied.example.com/api/v1/targets":                                                              "17440: connect: connection refused",
	} {
		c.awaitPage(browser, "https://"+query, want)
	}
}
