package bench_test

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// BenchmarkSilence live-migrates a machine on a bridged network between three servers, and measures
// how long the machine's address is unreachable. It also measures two delays after the guest
// resumes: the time until traffic is forwarded to the new server, and the time until the guest
// responds. An external host keeps one connection open throughout.
func BenchmarkSilence(b *testing.B) {
	harness.NeedRoot(b)
	c := harness.Up(b, devcluster.Options{Servers: 3, Netns: true})
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(b))
	c.Argon(s, "network", "create", "office", "--bridge", devcluster.LANBridge)
	c.Argon(s, "machine", "create", "m", "--image", "tiny", "--memory", "256MiB", "--replicas", "2", "--network", "office")
	con := c.Console(s, "m")
	con.Expect("built-in shell")
	con.Send("ifconfig eth0 10.91.0.5 netmask 255.255.255.0; sleep 100000 | nc -l -p 7 >/got & echo listens $((6 * 3))\n")
	con.Expect("listens 18")
	conn, err := c.DialContext(b.Context(), "tcp", "10.91.0.5:7")
	must(b, err)
	defer conn.Close()
	sent := sendLines(b, conn)
	ping := c.Ping("10.91.0.5", 2*time.Millisecond)

	taps := map[*devcluster.Server]*harness.PingTap{}
	for _, s := range c.Servers() {
		taps[s] = c.TapPings(s)
	}

	var silent, found, answered []time.Duration
	home := c.ByName(c.Running(s, "m"))
	for range *migrations {
		c.Healthy(home, "m")
		next := c.S((slices.Index(c.Servers(), home)+1)%3 + 1)
		began := time.Now()
		m := c.Migrate(home, "m", next)
		c.Eventually("the guest keeps answering pings", func() bool { return len(ping.Replies(m.Resumed)) > 100 })
		silent, home = append(silent, ping.LongestGap(began)), next
		first, ok := taps[next].First(m.Resumed)
		if !ok {
			b.Fatalf("the machine responds, but no traffic is forwarded to %s", next.Name)
		}
		found, answered = append(found, first.Sub(m.Resumed)), append(answered, ping.Replies(m.Resumed)[0].Sub(m.Resumed))
	}
	n := sent()
	con = c.Console(s, "m")
	con.Send(fmt.Sprintf("until [ $(wc -l </got) -ge %d ]; do sleep 1; done; echo got $(($(wc -l </got) + 0)) of %d\n", n, n))
	if got := con.Find(`got (\d+) of \d+`)[1]; got != strconv.Itoa(n) {
		b.Errorf("received %s of %d lines", got, n)
	}
	reportMillis(b, "address unreachable", silent)
	reportMillis(b, "from guest resume until traffic reaches the new server", found)
	reportMillis(b, "… until the guest responds", answered)
	b.Logf("| connections held | 1 | broken: 0 | lines sent: %d |", n)
}

// sendLines sends lines on conn in the background. The returned function stops it and returns the
// number of lines sent. A broken connection fails the benchmark.
func sendLines(b *testing.B, conn net.Conn) func() int {
	stop, sent := make(chan struct{}), make(chan int)
	go func() {
		for n := 0; ; n++ {
			select {
			case <-stop:
				sent <- n
				return
			case <-time.After(20 * time.Millisecond):
			}
			if _, err := fmt.Fprintln(conn, n); err != nil {
				b.Errorf("connection broken: %v", err)
				<-stop
				sent <- n
				return
			}
		}
	}()
	return func() int { close(stop); return <-sent }
}

// BenchmarkGuests measures guest-to-guest throughput over one TCP connection. It covers guests on
// the same server, and guests on different servers with and without encryption. It also covers
// guests that belong to no Argon network and connect through a published port.
func BenchmarkGuests(b *testing.B) {
	harness.NeedRoot(b)
	c := harness.Up(b, devcluster.Options{Servers: 3, Netns: true})
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(b))
	c.Argon(s, "network", "create", "open", "--encrypt=false", "--subnet", "10.78.0.0/24")
	c.Argon(s, "network", "create", "secret", "--encrypt", "--subnet", "10.79.0.0/24")
	both := func(n int) []string {
		return []string{"--network", fmt.Sprintf("open,ip=10.78.0.%d", n), "--network", fmt.Sprintf("secret,ip=10.79.0.%d", n)}
	}
	reader := quietGuest(c, "reader", s, both(11)...)
	near, far := quietGuest(c, "near", s, both(12)...), quietGuest(c, "far", c.S(2), both(13)...)
	for i, con := range []*harness.Console{reader, near, far} {
		con.Send(fmt.Sprintf("ifconfig eth1 10.79.0.%d netmask 255.255.255.0; echo ready $((6 * 5))\n", 11+i))
		con.Expect("ready 30")
	}
	alone := quietGuest(c, "alone", s, "--network", "user")
	quietGuest(c, "other", c.S(2), "--network", "user", "--publish", "9080:80")

	ways := []struct {
		what string
		by   *harness.Console
		from string
	}{
		{"no network, through a published port", alone, c.S(2).Address + ":9080"},
		{"on one server", reader, "10.78.0.12"},
		{"on two servers", reader, "10.78.0.13"},
		{"on two servers, encrypted", reader, "10.79.0.13"},
	}
	const rounds = 5
	all := make([][]float64, len(ways))
	for round := range rounds {
		for i, w := range ways {
			began := time.Now()
			w.by.Send(fmt.Sprintf("wget -q -O /dev/null http://%s/zeros && echo read $((%d * 1000 + %d))\n", w.from, round+1, i))
			w.by.Expect(fmt.Sprintf("read %d", (round+1)*1000+i))
			all[i] = append(all[i], zerosMiB/time.Since(began).Seconds())
		}
	}
	b.Log("| guest to guest | median MiB/s | relative to no network |")
	for i, w := range ways {
		slices.Sort(all[i])
		b.Logf("| %s | %.1f | %.2f |", w.what, all[i][rounds/2], all[i][rounds/2]/all[0][rounds/2])
	}
	b.ReportMetric(0, "ns/op")
}

// zerosMiB is the size of the file that a guest started by quietGuest serves.
const zerosMiB = 32

// quietGuest starts a machine that serves a file. The test guest normally runs a counter loop that
// depends on dd, so quietGuest deletes dd to stop the loop and free the CPU.
func quietGuest(c *harness.Cluster, name string, on *devcluster.Server, args ...string) *harness.Console {
	c.Argon(on, append([]string{"machine", "create", name, "--image", "tiny", "--memory", "256MiB", "--replicas", "1", "--on", on.Name}, args...)...)
	con := c.Console(on, name)
	con.Expect("built-in shell")
	con.Send(fmt.Sprintf("busybox dd if=/dev/zero of=/www/zeros bs=1M count=%d; rm /bin/dd; echo serves $((6 * 3))\n", zerosMiB))
	con.Expect("serves 18")
	return con
}
