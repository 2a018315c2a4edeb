package e2e_test

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
	"github.com/argon-cluster/argon/test/harness"
)

// TestEncryptedNetwork checks that traffic between machines on two servers cannot be read on the
// wire in an encrypted network, and that a connection survives a restart of a server's daemon. In
// an unencrypted network the same traffic is readable.
func TestEncryptedNetwork(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	// Use a long lease so that a killed daemon restarts in time even on a slow host.
	c := harness.Up(t, devcluster.Options{Servers: 2, Netns: true, Settings: &argonv1.Settings{Lease: durationpb.New(30 * time.Second)}})
	s, other := c.S(1), c.S(2)
	outside := strings.Fields(c.Outside())
	sawPlaintext := networktest.Open(t, outside[len(outside)-1]).Capture("", []byte("word 42 word 42"))

	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "network", "create", "secret", "--encrypt", "--subnet", "10.78.0.0/24")
	c.Argon(s, "network", "create", "open", "--encrypt=false", "--subnet", "10.79.0.0/24")
	for name, at := range map[string]struct{ server, host string }{"web": {other.Name, ".5"}, "db": {s.Name, ".6"}} {
		c.Argon(s, "machine", "create", name, "--image", "tiny", "--memory", "128MiB", "--on", at.server,
			"--network", "secret,ip=10.78.0"+at.host, "--network", "open,ip=10.79.0"+at.host)
	}
	web, db := c.Console(s, "web"), c.Console(s, "db")
	web.Expect("web has address 10.78.0.5")
	db.Expect("db has address 10.78.0.6")
	web.Send("ifconfig eth1 10.79.0.5 netmask 255.255.255.0; for p in 7 8; do sleep 10000 | nc -l -p $p >/got$p & done; echo listens $((6 * 3))\n")
	web.Expect("listens 18")
	db.Send("ifconfig eth1 10.79.0.6 netmask 255.255.255.0; talk() { while sleep 0.1; do echo word $((6 * 7)) word $((6 * 7)); done | nc $1 $2 & }\n")
	db.Send("talk 10.78.0.5 7; echo talks $((6 * 4))\n")
	db.Expect("talks 24")
	arrives := func(port, mark string) {
		t.Helper()
		web.Send("a=$(wc -l </got" + port + "); until [ $(wc -l </got" + port + ") -gt $((a + 9)) ]; do sleep 1; done; echo " + mark + " $((6 * 5))\n")
		web.Expect(mark + " 30")
	}
	arrives("7", "arrives")
	c.Eventually("a full neighbour table cannot separate the servers", func() bool {
		entries := run(t, "ip", "-n", s.Namespace(), "neighbour", "show", "nud", "all")
		return regexp.MustCompile(`(?m)^`+other.Address+` .*extern_learn`).Match(entries) &&
			regexp.MustCompile(`dev `+layout.Prefix+`w.*extern_learn`).Match(entries)
	})
	c.ReplaceDaemon(other, func(s *devcluster.Server) error { return s.Reload() })
	c.ReplaceDaemon(other, func(s *devcluster.Server) error { return s.Kill(t.Context(), devcluster.Daemon) })
	web = c.Console(s, "web")
	arrives("7", "goes on")
	if sawPlaintext() {
		t.Error("traffic of the encrypted network is readable on the wire")
	}
	db = c.Console(s, "db")
	db.Send("talk 10.79.0.5 8\n")
	arrives("8", "is open")
	c.Eventually("traffic of the unencrypted network is readable on the wire", sawPlaintext)
}
