package bench_test

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

const (
	databaseIP = "10.91.0.50"
	// rewriteMemory writes 256 MB, which is most of the guest's free memory. The call of random keeps PostgreSQL from folding
	// the result into a constant, whose copies would exhaust the memory.
	rewriteMemory = "SELECT octet_length(repeat(repeat('x', 65536), 4096 + 0 * random()::int))"
)

// databaseGuest is a Debian machine with one connection to its PostgreSQL.
type databaseGuest struct {
	*harness.Cluster
	conn *pgx.Conn
}

// time returns the median duration of a statement.
func (g databaseGuest) time(runs int, statement string) time.Duration {
	var all []time.Duration
	for range runs {
		began := time.Now()
		_, err := g.conn.Exec(g.T.Context(), statement)
		if err != nil {
			g.T.Fatal(err)
		}
		all = append(all, time.Since(began))
	}
	return quantile(all, 0.5)
}

// pgbench returns the transactions per second, or 0 if it has measured none.
func (g databaseGuest) pgbench(flags string) float64 {
	command := strings.Fields(g.Outside() + "pgbench -h " + databaseIP + " -U argon " + flags + " argon")
	out, err := exec.CommandContext(g.T.Context(), command[0], command[1:]...).CombinedOutput()
	if err != nil {
		g.T.Fatalf("pgbench (Debian: postgresql): %v: %s", err, out)
	}
	return harness.NumberAfter(string(out), "tps = ")
}

// checkpointRate returns the checkpoints per second on a server, and the share of the time for which they pause the guest.
func (g databaseGuest) checkpointRate(s *devcluster.Server) string {
	const period = 5 * time.Second
	read := func() (count, paused float64) {
		all := g.Metrics(s)
		return harness.NumberAfter(all, `standby_checkpoints_total{.*} `),
			harness.NumberAfter(all, `standby_paused_seconds_total{.*} `)
	}
	count, paused := read()
	time.Sleep(period)
	countAfter, pausedAfter := read()
	return fmt.Sprintf("%.1f checkpoints/s, paused %.0f %%", (countAfter-count)/period.Seconds(), 100*(pausedAfter-paused)/period.Seconds())
}

// BenchmarkFaultTolerance measures one guest with and without a standby in turn, and then its takeovers.
func BenchmarkFaultTolerance(b *testing.B) {
	harness.NeedRoot(b)
	g := databaseGuest{Cluster: harness.Up(b, devcluster.Options{Servers: 3, Netns: true})}
	run := func(command string) { g.Argon(g.S(1), strings.Fields(command)...) }
	run("image import debian " + harness.DebianImage(b))
	run("machine create db --image debian --memory 512MiB --replicas 3")
	run("network create office --bridge " + devcluster.LANBridge)
	run("floating-ip create site --network office --to db --ip " + databaseIP)
	g.conn = g.ConnectPostgres(databaseIP)
	g.pgbench("--initialize --init-steps dtGp --scale 1")
	for range 3 {
		for _, policy := range []string{"restart", "continue"} {
			run("machine set db --on-failure " + policy)
			idle := ""
			if policy == "continue" {
				primary, _ := g.Protected(g.S(1), "db")
				idle = g.checkpointRate(g.ByName(primary))
			}
			b.Logf("| %s | query %v | CPU-bound %v | 256 MB written %v | pgbench with 1 and 8 clients %.1f, %.1f | %s |", policy,
				g.time(101, "SELECT 1").Round(100*time.Microsecond),
				g.time(3, "DO $$ BEGIN FOR i IN 1..1000000 LOOP EXIT WHEN i < 0; END LOOP; END $$").Round(time.Millisecond),
				g.time(3, rewriteMemory).Round(time.Millisecond),
				g.pgbench("--time 6 --builtin simple-update"), g.pgbench("--time 6 --builtin simple-update --client 8"), idle)
		}
	}
	var loading, pauses []time.Duration
	for range *rounds {
		g.Healthy(g.S(1), "db")
		name, standby := g.Protected(g.S(1), "db")
		killed := time.Now()
		must(b, g.ByName(name).Kill(b.Context()))
		pauses = append(pauses, g.time(1, "SELECT 1"))
		at := func(reason string) (t time.Time) {
			g.Eventually("the event "+reason+" is recorded", func() bool {
				for _, e := range g.Events(g.ByName(standby), reason, killed) {
					t = e.GetTime().AsTime()
				}
				return !t.IsZero()
			})
			return t
		}
		loading = append(loading, at("machine-continued").Sub(at("machine-placed")))
		must(b, g.ByName(name).Start(b.Context()))
	}
	report(b, "from the assignment until the guest executes", loading)
	report(b, "from the kill until a query is answered", pauses)
}
