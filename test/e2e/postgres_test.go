package e2e_test

import (
	"bytes"
	"context"
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var databaseKills = flag.Int("database-kills", 2, "number of times to kill the server that runs the database app")

// PostgreSQL runs as a singleton app behind a floating IP, and its server is killed repeatedly.
// Every acknowledged COMMIT must survive, and two instances must never run at once.
func TestPostgres(t *testing.T) {
	t.Parallel()
	archive := harness.PostgresImage(t)
	c := clusters.Get(t, harness.Namespaces)
	s := c.S(1)
	c.Argon(s, "network", "create", "office", "--bridge", devcluster.LANBridge)
	c.Argon(s, "app", "run", "db", archive, "--singleton", "--user", "postgres", "--memory", "256MiB",
		"--volume", "dbdata:/data,size=2GiB,replicas=3", "--health", "tcp:5432", "--", "/serve")
	c.Argon(s, "floating-ip", "create", "site-db", "--network", "office", "--ip", "10.91.0.50", "--to", "db:5432")

	db := &database{t: t, c: c, url: "postgres://postgres@10.91.0.50/postgres"}
	db.retry("the database responds at its floating IP", func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, "CREATE TABLE IF NOT EXISTS t (n bigint PRIMARY KEY)")
		return err
	})
	watchSingleDatabase(t)
	stop := db.write()
	defer stop()
	for range *databaseKills {
		v, err := c.View(s, "db")
		must(t, err)
		home := c.ByName(v.GetStatus().GetInstances()[0].GetStatus().GetServerName())
		before := db.confirmed.Load()
		c.Eventually("transactions are committed", func() bool { return db.confirmed.Load() > before+100 })
		must(t, home.Kill(t.Context()))
		s = c.Other(home.Name)
		killed := db.confirmed.Load()
		c.Eventually("commits resume on another server", func() bool { return db.confirmed.Load() > killed+100 })
		must(t, home.Start(t.Context()))
		c.Healthy(s, "dbdata")
	}
}

// watchSingleDatabase checks until the test ends that two databases never run on the same data.
func watchSingleDatabase(t *testing.T) {
	ended := make(chan struct{})
	looked := make(chan int)
	go func() {
		for n := 0; ; n++ {
			select {
			case <-ended:
				looked <- n
				return
			case <-time.After(20 * time.Millisecond):
			}
			if pids := postmasters(); len(pids) > 1 {
				t.Errorf("got %d running databases (PIDs %v), want at most 1", len(pids), pids)
			}
		}
	}()
	t.Cleanup(func() {
		close(ended)
		if n := <-looked; n < 100 {
			t.Errorf("checked only %d times, want at least 100", n)
		}
	})
}

// postmasters returns the PIDs of live PostgreSQL main processes, excluding children that they have
// just forked.
func postmasters() (pids []string) {
	parents := map[string]string{}
	all, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range all {
		line, err := os.ReadFile(filepath.Join(dir, "cmdline"))
		if err != nil || !bytes.Contains(line, []byte("/bin/postgres\x00-D\x00/data/db\x00")) {
			continue
		}
		status, err := os.ReadFile(filepath.Join(dir, "status"))
		if found := parentOf.FindSubmatch(status); err == nil && found != nil && !bytes.Contains(status, []byte("State:\tZ")) {
			parents[filepath.Base(dir)] = string(found[1])
		}
	}
	for pid, parent := range parents {
		if parents[parent] == "" {
			pids = append(pids, pid)
		}
	}
	return pids
}

var parentOf = regexp.MustCompile(`PPid:\t(\d+)`)
