package e2e_test

import (
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestBalance adds two servers to a busy cluster. Machines and replicas must move to the new
// servers automatically, and nothing may move twice. During the moves, a guest increments a counter
// and hashes its disk, and fio writes and verifies the volumes that belong to no machine. Finally,
// the two new servers are evacuated.
func TestBalance(t *testing.T) {
	if _, err := exec.LookPath("fio"); err != nil {
		t.Skip("needs fio")
	}
	c := harness.Up(t, devcluster.Options{Servers: 5})
	s := c.S(1)
	for _, n := range []int{4, 5} { // simulate servers that have not joined yet
		c.Argon(s, "server", "drain", c.S(n).Name, "--evacuate", "--yes")
	}
	startCounter(t, c, "2", "--disk", harness.HasherDisk, "--may-move")
	for i := range 4 { // The CPU cap keeps these machines idle. All test servers share one host, so moving a busy machine would not reduce the load.
		c.Argon(s, "machine", "create", fmt.Sprintf("idle%d", i), "--image", "tiny", "--memory", "128MiB", "--cpus", "4", "--cpu-cap", "5%", "--replicas", "2")
	}
	var ends []func()
	for i := range 6 { // thin volumes with little data
		c.Argon(s, "volume", "create", fmt.Sprintf("data%d", i), "--size", "40GiB", "--replicas", "2")
		c.Healthy(s, fmt.Sprintf("data%d", i))
		ends = append(ends, startFioVerifier(t, c, c.S(1+i%3), fmt.Sprintf("data%d", i)))
	}
	w := c.Watch(port, c.Servers()...)
	awaitCount(c, w, 5)
	boot, h := lastBoot(t, w), c.Hash(s, machine, port)
	started := startCounts(c)

	for _, n := range []int{4, 5} {
		c.Argon(s, "server", "activate", c.S(n).Name)
	}
	before := balanceOf(c)
	c.Argon(s, "cluster", "set", "--balance", "auto", "--balance-rate", "64MiB")
	var now *argonv1.ShowBalanceResponse
	c.Eventually("the balance has improved and no moves are left", func() bool {
		now = balanceOf(c)
		return now != nil && len(now.GetMoves()) == 0 && now.GetScore() < before.GetScore()*3/4 && strings.Contains(c.Argon(s, "volume", "ls", "--on", "s4"), "data")
	})
	t.Logf("score changed from %.1f to %.1f", before.GetScore(), now.GetScore())
	hashed := h.Now().Blocks
	c.Eventually("the guest keeps hashing", func() bool { return h.Now().Blocks > hashed+16 })
	if got := h.Now(); got.Wrong > 0 || lastBoot(t, w) != boot {
		t.Errorf("the guest restarted or read corrupt data: %+v", got)
	}
	if got := startCounts(c); !maps.Equal(got, started) {
		t.Errorf("machine start counts changed from %v to %v", started, got)
	}
	checkMovedOnce(t, c)
	awaitUsageReport(t, c)

	for _, n := range []int{4, 5} {
		c.Argon(s, "server", "drain", c.S(n).Name, "--evacuate", "--yes", "--timeout", "2m")
	}
	awaitCount(c, w, 5)
	if got := startCounts(c); lastBoot(t, w) != boot || !maps.Equal(got, started) {
		t.Errorf("a guest restarted during the evacuation: start counts changed from %v to %v", started, got)
	}
	var ending sync.WaitGroup
	for _, end := range ends {
		ending.Go(end)
	}
	ending.Wait()
}

// startCounts waits until all five machines run and returns how often each was started.
func startCounts(c *harness.Cluster) map[string]uint32 {
	c.T.Helper()
	times := map[string]uint32{}
	c.Eventually("all machines run", func() bool {
		clear(times)
		all, _ := client.List[*argonv1.Machine](c.T.Context(), c.API(c.S(1)), "", nil)
		for _, m := range all {
			if client.IsRunning(m) {
				times[m.GetMeta().GetName()] = m.GetStatus().GetStarts()
			}
		}
		return len(times) == 5
	})
	return times
}

// startFioVerifier runs fio to slowly write and verify a volume, one MiB at a time. The returned
// function stops fio and verifies all written data again. That final verification checks that the
// data was copied to the remaining replicas.
func startFioVerifier(t *testing.T, c *harness.Cluster, s *devcluster.Server, volume string) (end func()) {
	t.Helper()
	uri, _, err := c.Connect(s, volume)
	must(t, err)
	dir := t.TempDir()
	pass := func(from, mib int, how string) bool {
		out, err := exec.CommandContext(t.Context(), "fio", "--name="+volume, "--ioengine=nbd", "--uri="+uri, "--thread=1", "--aux-path="+dir,
			"--bs=32k", fmt.Sprintf("--offset=%dm", from), fmt.Sprintf("--size=%dm", mib), "--verify=crc32c", "--verify_fatal=1",
			"--rate_iops=,6", "--rw="+how).CombinedOutput()
		if err != nil && t.Context().Err() == nil {
			t.Errorf("fio on volume %s: %v\n%s", volume, err, out)
		}
		return err == nil
	}
	var writer sync.WaitGroup
	enough, written := make(chan struct{}), 0
	writer.Go(func() {
		for pass(written, 1, "write") {
			written++
			select {
			case <-enough:
				pass(0, written, "read")
				return
			default:
			}
		}
	})
	t.Cleanup(writer.Wait)
	return func() {
		close(enough)
		writer.Wait()
	}
}

// awaitUsageReport waits until a server reports the resource usage of the guest that hashes its
// disk. It does not wait if servers cannot measure usage on this host.
func awaitUsageReport(t *testing.T, c *harness.Cluster) {
	t.Helper()
	c.Eventually("a guest's memory and writes are measured", func() bool {
		told := 0
		for s, err := range client.All(t.Context(), c.API(c.S(1)).Servers.ListServers, &argonv1.ListServersRequest{}, (*argonv1.ListServersResponse).GetServers) {
			must(t, err)
			for _, w := range s.GetUsage().GetWorkloads() {
				if told++; w.GetMemoryBytes() > 0 && w.GetWrittenBytesPerSecond() > 0 {
					t.Logf("measured: %v", w)
					return true
				}
			}
		}
		return told == 0
	})
}

func balanceOf(c *harness.Cluster) *argonv1.ShowBalanceResponse {
	c.T.Helper()
	res, err := c.API(c.S(1)).Cluster.ShowBalance(c.T.Context(), &argonv1.ShowBalanceRequest{})
	if err != nil {
		c.T.Logf("ShowBalance: %v", err)
		return nil
	}
	return res
}

// checkMovedOnce fails the test if rebalancing moved any machine or replica twice. As an exception,
// a replica of a machine's disk may move again to follow that machine.
func checkMovedOnce(t *testing.T, c *harness.Cluster) {
	t.Helper()
	times, went := map[string]int{}, map[string]string{}
	type hop struct {
		volume, from, to string
		replica          int
	}
	var hops []hop
	for e, err := range client.All(t.Context(), c.API(c.S(1)).Events.ListEvents, &argonv1.ListEventsRequest{Limit: 500}, (*argonv1.ListEventsResponse).GetEvents) {
		must(t, err)
		switch e.GetReason() {
		case "machine-moving":
			times[e.GetSubjectName()]++
			went[e.GetSubjectName()] = e.GetMessage()
		case "replica-moving":
			var id int
			var to, from string
			_, err := fmt.Sscanf(strings.ReplaceAll(e.GetMessage(), ",", ""), "creating replica %d on server %s to replace the replica on %s", &id, &to, &from)
			must(t, err)
			times[e.GetSubjectName()+" to "+to]++
			times[e.GetSubjectName()+" from "+from]++
			hops = append(hops, hop{e.GetSubjectName(), from, to, id})
		}
	}
	for _, h := range hops {
		again := slices.ContainsFunc(hops, func(o hop) bool { return o.volume == h.volume && o.to == h.from && o.replica < h.replica })
		if again && !strings.Contains(went[h.volume], "server "+h.to) {
			t.Errorf("volume %s: replica moved to %s and then again to %s", h.volume, h.from, h.to)
		}
	}
	for what, n := range times {
		if n > 1 {
			t.Errorf("moved %d times: %s", n, what)
		}
	}
	if len(times) == 0 {
		t.Error("no move event was recorded")
	}
}
