package bench_test

import (
	"flag"
	"slices"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var rounds = flag.Int("rounds", 20, "number of times to kill a server")

// BenchmarkFailover kills the server that runs a machine, and measures the time until QEMU runs on
// another server and until the guest first responds.
func BenchmarkFailover(b *testing.B) {
	c := failoverCluster(b)
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(b))
	c.Argon(s, "machine", "create", "m", "--image", "tiny", "--memory", "128MiB", "--replicas", "3", "--publish", "8080:80")
	home := c.ByName(c.Running(s, "m"))
	w := c.Watch(8080, c.Servers()...)
	answered := func(after int) { c.Eventually("the guest responds", func() bool { return len(w.Reports()) > after }) }
	answered(0)

	observer := func(host *devcluster.Server) *devcluster.Server {
		if *confine {
			return s // A confined server has only a part of the catalog.
		}
		return host
	}

	var elsewhere, back []time.Duration
	for range *rounds {
		c.Healthy(observer(home), "m")
		killed := time.Now()
		must(b, home.Kill(b.Context()))
		next := guestElsewhere(b, c, home)
		elsewhere = append(elsewhere, time.Since(killed))
		answered(len(w.Reports()))
		back = append(back, time.Since(killed))
		must(b, w.Err())
		must(b, home.Start(b.Context()))
		c.Healthy(observer(next), "m")
		home = next
	}
	report(b, "SIGKILL of all of a server's processes → QEMU runs on another server", elsewhere)
	report(b, "… → the guest has booted and responds over HTTP", back)
}

// failoverCluster starts three servers that run machines. With the -confined flag, those servers
// lack the vote role, and the cluster also has three separate voters, s1 to s3. The voters run no
// machines. Voter s1 keeps the store role, because an image import needs that role.
func failoverCluster(b *testing.B) *harness.Cluster {
	if !*confine {
		return harness.Up(b, devcluster.Options{Servers: 3})
	}
	const voters = 3
	c := harness.Up(b, devcluster.Options{Servers: voters + 3, Unformed: true})
	ctx, first := b.Context(), c.S(1)
	_, err := c.API(first).Cluster.Init(ctx, &argonv1.InitRequest{
		ClusterName: "dev", ServerName: first.Name, Settings: &argonv1.Settings{Balance: argonv1.Balance_BALANCE_OFF},
	})

	must(b, err)
	for i, s := range c.Servers()[1:] {
		token, err := c.API(first).Cluster.CreateToken(ctx, &argonv1.CreateTokenRequest{})
		must(b, err)
		join := &argonv1.JoinRequest{Address: first.Address, Token: token.GetToken(), ServerName: s.Name, Witness: i+1 < voters}
		if !join.GetWitness() {
			join.Roles = []argonv1.Role{argonv1.Role_ROLE_COMPUTE, argonv1.Role_ROLE_STORE}
		}
		_, err = c.API(s).Cluster.Join(ctx, join)
		must(b, err)
		c.Alive(first, s)
	}
	c.Eventually("s1 to s3 vote", func() bool {
		status, _ := c.Status(first)
		return voters == len(slices.DeleteFunc(status.GetServers(), func(v *argonv1.ServerView) bool {
			return v.GetServer().GetVoterRole() != argonv1.VoterRole_VOTER_ROLE_VOTER
		}))
	})
	c.Argon(first, "server", "set", first.Name, "--roles", "store,vote")
	return c
}

// guestElsewhere waits until a guest process runs on a server other than the given home server.
func guestElsewhere(b *testing.B, c *harness.Cluster, home *devcluster.Server) *devcluster.Server {
	b.Helper()
	return waitForGuest(b, c, func(s *devcluster.Server, _ int) bool { return s != home })
}

// waitForGuest waits for a guest process that satisfies the given predicate, and returns the server
// that runs it.
func waitForGuest(b *testing.B, c *harness.Cluster, counts func(s *devcluster.Server, pid int) bool) *devcluster.Server {
	b.Helper()
	deadline := time.Now().Add(harness.Timeout)
	for time.Now().Before(deadline) {
		for _, s := range c.Servers() {
			pids, err := s.PIDs(devcluster.Guests)
			must(b, err)
			for _, pid := range pids {
				if counts(s, pid) {
					return s
				}
			}
		}
		time.Sleep(2 * time.Millisecond)
	}
	b.Fatal("the machine did not start on another server")
	return nil
}
