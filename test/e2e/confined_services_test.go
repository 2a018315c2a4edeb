package e2e_test

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/app/credential"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestServicesOnConfinedServer checks that a container on a confined server gets its certificate,
// key-value store, messages and streams through a voter.
func TestServicesOnConfinedServer(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 2, Netns: true})
	voter, worker := c.S(1), c.S(2)
	c.Argon(voter, "server", "set", worker.Name, "--roles", "compute,store")
	c.Argon(voter, "bus", "create", "--size", "1GiB", "--replicas", "1")
	c.Argon(voter, "app", "run", "web", harness.Program(t), "--instances", "all")
	c.Argon(voter, "app", "run", "stranger", "--image", "web", "--instances", "all")

	v, err := c.View(voter, "web")
	must(t, err)
	dirs := map[string]string{}
	for _, m := range v.GetStatus().GetInstances() {
		on := m.GetStatus().GetServerName()
		dirs[on] = filepath.Dir(harness.InstanceSocket(c.ByName(on), m.GetMeta().GetId(), bus.SocketName))
	}
	for _, number := range []string{"1", "2"} {
		c.Argon(voter, "app", "exec", "web", "--instance", number, "--", "/web", "ask", "PUT", "/kv/"+number, "x")
		c.Argon(voter, "app", "exec", "web", "--instance", number, "--", "/web", "ask", "GET", "/members")
	}

	pair, err := tls.LoadX509KeyPair(filepath.Join(dirs[worker.Name], credential.CertificateFile), filepath.Join(dirs[worker.Name], credential.KeyFile))
	must(t, err)
	ca, err := os.ReadFile(filepath.Join(dirs[voter.Name], credential.CAFile))
	must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	if _, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: "web.default.argon"}); err != nil {
		t.Errorf("certificate on the confined server: %v", err)
	}

	_, err = jetStreamOf(t, c, worker, "web").CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders"}})
	must(t, err)
	_, err = jetStreamOf(t, c, voter, "web").Publish(t.Context(), "orders", nil)
	must(t, err)
	info, err := jetStreamOf(t, c, worker, "stranger").AccountInfo(t.Context())
	must(t, err)
	if info.Streams != 0 {
		t.Errorf("another app on the confined server sees %d streams, want none", info.Streams)
	}
}
