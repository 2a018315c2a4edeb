package e2e_test

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"
	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestDaemonRestartWithoutQuorum kills a daemon while the only voter is paused. The next daemon must
// serve DHCP, DNS and published ports to the stateless instance, and must leave the singleton frozen.
func TestDaemonRestartWithoutQuorum(t *testing.T) {
	t.Parallel()
	c := upOneVoter(t)
	voter, home, peer := c.S(1), c.S(2), c.S(3)
	c.Argon(voter, "network", "create", "inner", "--subnet", "10.77.0.0/24")
	run := func(app string, on *devcluster.Server, port int, flags ...string) appInstance {
		c.Argon(voter, "server", "set", on.Name, "--label", "host="+on.Name)
		c.Argon(voter, append([]string{
			"app", "run", app, harness.Program(t), "--memory", "64MiB", "--on-label", "host=" + on.Name, "--publish", fmt.Sprint(port, ":80"),
		}, flags...)...)
		return c.awaitInstances(app, 1)[0]
	}
	const localPort, remotePort, singletonPort = 8081, 8082, 8083
	web := run("web", home, localPort, "--network", "inner")
	webProcesses, err := home.Guests()
	must(t, err)
	run("api", peer, remotePort)
	db := run("db", home, singletonPort, "--singleton")
	responds := func(s *devcluster.Server, port int) bool {
		return c.Get(fmt.Sprintf("http://%s:%d/", s.Address, port)) != ""
	}
	awaitServices := func(when string) {
		t.Helper()
		c.Eventually("a local backend responds "+when, func() bool { return responds(home, localPort) })
		c.Eventually("an outgoing tunnel works "+when, func() bool { return responds(home, remotePort) })
		c.Eventually("an incoming tunnel works "+when, func() bool { return responds(peer, localPort) })
		c.Eventually("DHCP and DNS respond "+when, func() bool {
			return slices.ContainsFunc(webProcesses, func(g devcluster.Guest) bool {
				return inNetworkOf(g.PID, func() error { return queryGateway(t.Context(), "10.77.0.1", web.name) }) == nil
			})
		})
	}
	awaitServices("at first")
	c.Eventually("the stateless instances have permits", func() bool { // Permits follow each lease renewal.
		first := onlyRun(c.Cluster, db.id)
		return first.End.Sub(first.Began) > 2*time.Second
	})

	must(t, voter.Pause(t.Context(), devcluster.Daemon))
	var frozen []devcluster.Guest
	c.Eventually("the singleton is frozen", func() bool {
		guests, err := home.Guests()
		frozen = slices.DeleteFunc(guests, devcluster.Guest.Executing)
		return err == nil && len(frozen) > 0
	})
	for _, when := range []string{"after a crash", "after a second crash"} {
		must(t, home.Kill(t.Context(), devcluster.Daemon))
		awaitServices(when)
	}
	if out := c.Argon(home, "status"); !strings.Contains(out, "waiting for quorum") {
		t.Errorf("status without quorum: %s", out)
	}
	if thawed := harness.Executing(frozen); len(thawed) > 0 {
		t.Errorf("process %d of the singleton was thawed without quorum", thawed[0].PID)
	}

	must(t, voter.Resume())
	c.Eventually("the singleton responds again", func() bool { return responds(home, singletonPort) })
	waitServerReady(c.Cluster, home)
	awaitServices("with quorum")
	onlyRun(c.Cluster, web.id)
}

// inNetworkOf calls f in the network namespace of a process.
func inNetworkOf(pid int, f func() error) error {
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", pid))
	if err != nil {
		return err
	}
	defer ns.Close()
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // The thread ends with the goroutine.
		err := unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET)
		if err == nil {
			err = f()
		}
		result <- err
	}()
	return <-result
}

// queryGateway resolves an instance's name, and checks that DHCP offers eth0 the same address.
func queryGateway(ctx context.Context, gateway, name string) error {
	reply, err := dns.ExchangeContext(ctx, new(dns.Msg).SetQuestion(name+".", dns.TypeA), gateway+":53")
	if err != nil {
		return err
	}
	client, err := nclient4.New("eth0", nclient4.WithTimeout(time.Second), nclient4.WithRetry(1))
	if err != nil {
		return err
	}
	defer client.Close()
	offer, err := client.DiscoverOffer(ctx)
	if err != nil {
		return err
	}
	if len(reply.Answer) != 1 || dns.Field(reply.Answer[0], 1) != offer.YourIPAddr.String() {
		return fmt.Errorf("DHCP offers %s, but DNS returns %v", offer.YourIPAddr, reply.Answer)
	}
	return nil
}
