package e2e_test

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// These constants describe the workloads of TestOutages, in addition to the counter machine.
const (
	singletonApp, singletonVolume, singletonPort = "db", "dbdata", 8081
	statelessApp, statelessPort                  = "web", 8082
	outageIP                                     = "10.91.0.50"
	// storeLabel marks the servers that hold the replicas.
	storeLabel = "data=yes"
)

// outageWatchInterval is how often the workloads are polled. Five servers already load a small host,
// and faster polling would starve the emulated guest that it observes.
const outageWatchInterval = 200 * time.Millisecond

// outageCluster is a cluster for TestOutages. Requests go to s1, which is always a voter.
type outageCluster struct {
	*harness.Cluster
	// stores are the servers that hold all replicas, and rest are the others.
	stores, rest []*devcluster.Server
}

func upFiveServers(t *testing.T) *outageCluster {
	c := harness.Up(t, devcluster.Options{Servers: 5, Netns: true, CatalogDisk: true})
	return &outageCluster{Cluster: c, stores: c.Servers()[3:], rest: c.Servers()[:3]}
}

// upOneVoter starts one voter, and two servers without the vote role.
func upOneVoter(t *testing.T) *outageCluster {
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true, Unformed: true})
	voter, workers := c.S(1), c.Servers()[1:]
	_, err := c.API(voter).Cluster.Init(t.Context(), &argonv1.InitRequest{
		ClusterName: "dev", ServerName: voter.Name, Settings: &argonv1.Settings{Balance: argonv1.Balance_BALANCE_OFF},
	})

	must(t, err)
	for _, s := range workers {
		token, err := c.API(voter).Cluster.CreateToken(t.Context(), &argonv1.CreateTokenRequest{})
		must(t, err)
		_, err = c.API(s).Cluster.Join(t.Context(), &argonv1.JoinRequest{
			Address: voter.Address, Token: token.GetToken(), ServerName: s.Name,
			Roles: []argonv1.Role{argonv1.Role_ROLE_COMPUTE, argonv1.Role_ROLE_STORE},
		})

		must(t, err)
		c.Eventually(s.Name+" has reported its capabilities", func() bool {
			res, _ := c.Status(voter)
			return slices.ContainsFunc(res.GetServers(), func(v *argonv1.ServerView) bool {
				return v.GetAlive() && v.GetServer().GetMeta().GetName() == s.Name && record.HasCapability(v.GetServer(), record.CapNetworks)
			})
		})
	}
	return &outageCluster{Cluster: c, stores: workers, rest: c.Servers()[:1]}
}

func upOneServer(t *testing.T) *outageCluster {
	c := harness.Up(t, devcluster.Options{Servers: 1, Netns: true, CatalogDisk: true})
	return &outageCluster{Cluster: c, stores: c.Servers()}
}

func (c *outageCluster) startWorkloads() {
	s := c.S(1)
	for _, store := range c.stores {
		c.Argon(s, "server", "set", store.Name, "--label", storeLabel)
	}
	c.startSingleton()
	c.Argon(s, "app", "run", statelessApp, harness.Program(c.T), "--instances", "all", "--memory", "64MiB", "--publish", fmt.Sprint(statelessPort, ":80"))
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(c.T))
	c.Argon(s, "machine", "create", machine, "--image", "tiny", "--memory", "128MiB", "--publish", fmt.Sprint(port, ":80"),
		"--replicas", fmt.Sprint(len(c.stores)), "--only-on", storeLabel, "--on", c.awaitInstances(singletonApp, 1)[0].server.Name)
	c.Argon(s, "network", "create", "office", "--bridge", devcluster.LANBridge)
	c.Argon(s, "floating-ip", "create", "site", "--network", "office", "--ip", outageIP, "--to", machine)
}

func (c *outageCluster) startSingleton() {
	c.Argon(c.S(1), "app", "run", singletonApp, harness.Program(c.T), "--singleton", "--on-label", storeLabel,
		"--memory", "64MiB", "--publish", fmt.Sprint(singletonPort, ":80"),
		"--volume", fmt.Sprintf("%s:/data,size=64MiB,replicas=%d,only-on=%s", singletonVolume, len(c.stores), storeLabel), "--", "count")
}

// appInstance identifies an instance of the test app.
type appInstance struct {
	name, id string
	server   *devcluster.Server
}

// awaitInstances waits until an app has n healthy instances, and returns them.
func (c *outageCluster) awaitInstances(app string, n int) (instances []appInstance) {
	c.T.Helper()
	var v *argonv1.App
	c.Eventually(fmt.Sprintf("app %s has %d healthy instances", app, n), func() bool {
		v, _ = c.View(c.S(1), app)
		return int(v.GetStatus().GetHealthy()) == n && len(v.GetStatus().GetInstances()) == n
	})
	for _, i := range v.GetStatus().GetInstances() {
		meta := i.GetMeta()
		instances = append(instances, appInstance{name: meta.GetName(), id: meta.GetId(), server: c.ByName(i.GetStatus().GetServerName())})
	}
	return instances
}

// awaitHealthy waits until all servers hold leases, all workloads run and all replicas are in sync.
func (c *outageCluster) awaitHealthy() {
	c.T.Helper()
	for _, s := range c.Servers() {
		waitServerReady(c.Cluster, s)
		c.Alive(c.S(1), s)
	}
	c.Running(c.S(1), machine)
	c.awaitInstances(singletonApp, 1)
	c.awaitInstances(statelessApp, len(c.Servers()))
	c.Healthy(c.S(1), machine)
	c.Healthy(c.S(1), singletonVolume)
	c.Eventually("the machine has exactly one guest", func() bool { return len(c.QEMUs(machine)) == 1 })
}

// outageRound is one run of a scenario.
type outageRound struct {
	outageCluster
	began time.Time
	lasts time.Duration
	// home runs the machine and the singleton at the start. peer holds their other replicas and
	// forwards the clients' requests. In a single-server cluster, peer is home.
	home, peer *devcluster.Server

	qemu devcluster.Guest
	db   appInstance
	// web lists the stateless instances whose servers have not been killed.
	web                   []appInstance
	machineCount, dbCount *harness.Watcher
}

// beginRound moves the machine to the singleton's server, so that a fault hits both, and starts the
// watchers.
func (c *outageCluster) beginRound(t *testing.T, lasts time.Duration) *outageRound {
	r := &outageRound{outageCluster: outageCluster{Cluster: c.For(t), stores: c.stores, rest: c.rest}, lasts: lasts}
	r.awaitHealthy()
	r.db, r.web = r.awaitInstances(singletonApp, 1)[0], r.awaitInstances(statelessApp, len(c.Servers()))
	r.home = r.db.server
	r.peer = c.stores[(slices.Index(c.stores, r.home)+1)%len(c.stores)]
	if r.Running(r.S(1), machine) != r.home.Name {
		r.Migrate(r.S(1), machine, r.home)
		r.awaitHealthy()
	}
	r.began, r.qemu = time.Now(), r.QEMUs(machine)[0]
	r.WatchInterval = outageWatchInterval
	r.WatchExclusive(machine, outageWatchInterval)
	r.WatchLAN(netip.MustParseAddr(outageIP))
	r.machineCount, r.dbCount = r.Watch(port, r.peer), r.WatchPage(singletonPort, "count", r.peer)
	r.awaitProgress()
	r.awaitHeartbeats(r.web...)
	return r
}

// hold keeps the fault in place for the scenario's duration.
func (r *outageRound) hold() { time.Sleep(r.lasts) }

// connect opens a TCP connection to the machine's floating IP.
func (r *outageRound) connect() *harness.EchoSession {
	r.Console(r.S(1), machine).StartEchoServer()
	conn := r.StartEchoSession(outageIP + ":7")
	conn.WaitForProgress()
	conn.LongestGap()
	return conn
}

// awaitProgress waits until the machine and the singleton have acknowledged more writes, and the
// floating IP and the stateless app have responded.
func (r *outageRound) awaitProgress() {
	r.T.Helper()
	for _, w := range []*harness.Watcher{r.machineCount, r.dbCount} {
		awaitCount(r.Cluster, w, 1) // The first response may report earlier writes.
		awaitCount(r.Cluster, w, 3)
	}
	r.Eventually("the floating IP responds", func() bool { return r.Get("http://"+outageIP+"/") != "" })
	r.Eventually("the stateless app responds", func() bool {
		return r.Get(fmt.Sprintf("http://%s:%d/", r.peer.Address, statelessPort)) != ""
	})
}

// awaitHeartbeats waits until each instance has printed another heartbeat. It needs no network.
func (r *outageRound) awaitHeartbeats(instances ...appInstance) {
	r.T.Helper()
	now := time.Now()
	for _, i := range instances {
		r.Eventually(i.name+" executes", func() bool { return len(r.RunsSince(i.id, now)) > 0 })
	}
}

// awaitFrozen waits until the machine's guest no longer executes, and checks that it still exists.
func (r *outageRound) awaitFrozen() {
	r.T.Helper()
	r.Eventually("the machine is fenced", func() bool { return !r.qemu.Executing() })
	if !slices.Contains(r.QEMUs(machine), r.qemu) {
		r.T.Fatal("the guest was killed instead of frozen")
	}
}

// revertAndAwaitKill reverts a fault, and waits until all processes that were frozen on the original
// server are gone. None of them may execute in the meantime.
func (r *outageRound) revertAndAwaitKill(revert func()) {
	r.T.Helper()
	frozen := slices.DeleteFunc(r.homeGuests(), devcluster.Guest.Executing)
	if !slices.Contains(frozen, r.qemu) {
		r.T.Fatal("the machine's original guest is not frozen")
	}
	revert()
	r.Eventually("the frozen guests are killed", func() bool {
		left := r.homeGuests()
		frozen = slices.DeleteFunc(frozen, func(g devcluster.Guest) bool { return !slices.Contains(left, g) })
		if resumed := harness.Executing(frozen); len(resumed) > 0 {
			r.T.Fatalf("frozen process %d was resumed", resumed[0].PID)
		}
		return len(frozen) == 0
	})
}

// homeGuests returns the processes of all workloads on the original server.
func (r *outageRound) homeGuests() []devcluster.Guest {
	guests, err := r.home.Guests()
	must(r.T, err)
	return guests
}

// allExecuting reports whether no process of a workload on the original server is frozen.
func (r *outageRound) allExecuting() bool {
	guests := r.homeGuests()
	return len(harness.Executing(guests)) == len(guests)
}

// logResumeTime waits until the frozen workloads execute again, and logs how long that took from
// the end of the outage and from the first catalog read that succeeded.
func (r *outageRound) logResumeTime() {
	ended, api := time.Now(), r.API(r.S(1))
	r.Eventually("the catalog has quorum", func() bool {
		ctx, cancel := context.WithTimeout(r.T.Context(), 200*time.Millisecond)
		defer cancel()
		_, err := api.Events.ListEvents(ctx, &argonv1.ListEventsRequest{Limit: 1})
		return err == nil
	})
	quorum := time.Now()
	r.Eventually("no workload is frozen", r.allExecuting)
	r.T.Logf("running again: %v after quorum, %v after the outage", time.Since(quorum).Round(time.Millisecond), time.Since(ended).Round(time.Millisecond))
}

// checkMemoryKept waits for the cluster to recover, and checks that no workload has restarted.
func (r *outageRound) checkMemoryKept() {
	r.T.Helper()
	r.awaitHealthy()
	r.awaitProgress()
	if boots, _ := r.machineCount.Boots(); len(boots) != 1 || !slices.Contains(r.QEMUs(machine), r.qemu) {
		r.T.Errorf("the machine was restarted: boots %v", boots)
	}
	pauses := map[string]time.Duration{}
	r.awaitHeartbeats(r.web...)
	for _, i := range append(r.web, r.db) {
		runs := r.RunsSince(i.id, r.began)
		if len(runs) != 1 {
			r.T.Errorf("%s was restarted: %+v", i.name, runs)
		}
		for _, run := range runs {
			pauses[i.name] = run.LongestPause.Round(time.Millisecond)
		}
	}
	r.T.Logf("longest pause between writes seen by a client: machine %v, singleton %v; between heartbeats: %v",
		r.machineCount.LongestPause().Round(time.Millisecond), r.dbCount.LongestPause().Round(time.Millisecond), pauses)
}

// checkSafety waits for the cluster to recover, and checks that no acknowledged write was lost and
// that no workload executed twice. The watchers of QEMU and of the floating IP report their own
// errors.
func (r *outageRound) checkSafety() {
	r.T.Helper()
	r.awaitHealthy()
	r.awaitProgress()
	r.Eventually("no frozen workload is left", r.allExecuting)
	machineBoots, err := r.machineCount.Boots()
	must(r.T, err)
	_, err = r.dbCount.Boots()
	must(r.T, err)
	runs := r.ExclusiveRuns(r.db.id, r.began)
	r.T.Logf("observed %d boots of the machine and %d runs of the singleton", len(machineBoots), len(runs))
}
