package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// database is an external client of the guest's PostgreSQL server.
type database struct {
	t   *testing.T
	c   *harness.Cluster
	url string
	// confirmed is the highest number whose COMMIT was acknowledged. All lower numbers were
	// acknowledged too.
	confirmed atomic.Int64
}

const (
	dbConnectTimeout = 10 * time.Second
	dbQueryTimeout   = 20 * time.Second
)

// databaseAt returns the database URL for the port published on server s.
func databaseAt(s *devcluster.Server) string {
	return fmt.Sprintf("postgres://argon@%s/argon?sslmode=disable", net.JoinHostPort(s.Address, "5432"))
}

// session runs f on a new connection.
func (d *database) session(ctx context.Context, f func(context.Context, *pgx.Conn) error) error {
	short, cancel := context.WithTimeout(ctx, dbConnectTimeout)
	defer cancel()
	config, err := pgx.ParseConfig(d.url)
	if err != nil {
		return err
	}
	config.DialFunc = d.c.DialContext
	conn, err := pgx.ConnectConfig(short, config)
	if err != nil {
		return err
	}
	err = f(ctx, conn)
	short, cancel = context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = conn.Close(short) // the connection may already be broken
	return err
}

// retry calls f until it succeeds, and fails the test on timeout.
func (d *database) retry(what string, f func(context.Context, *pgx.Conn) error) {
	d.t.Helper()
	var err error
	for deadline := time.Now().Add(harness.Timeout); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(d.t.Context(), dbConnectTimeout+dbQueryTimeout)
		err = d.session(ctx, f)
		cancel()
		if err == nil {
			return
		}
	}
	d.t.Fatalf("%s: %v", what, err)
}

// write commits consecutive numbers until the returned function is called.
func (d *database) write() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ctx.Err() == nil {
			_ = d.session(ctx, d.insert) // the kill breaks the connection; reconnect
			select {
			case <-ctx.Done():
			case <-time.After(50 * time.Millisecond):
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

// insert commits consecutive numbers until an error occurs.
func (d *database) insert(ctx context.Context, conn *pgx.Conn) error {
	// The acknowledgement of a commit may have been lost. Such a commit counts as acknowledged once
	// its row has been read back from the database.
	var highest int64
	if err := conn.QueryRow(ctx, "SELECT coalesce(max(n), 0) FROM t").Scan(&highest); err != nil {
		return err
	}
	if confirmed := d.confirmed.Load(); highest < confirmed {
		d.t.Errorf("LOST: COMMIT of %d was confirmed, but the highest stored number is %d", confirmed, highest)
	}
	d.confirmed.Store(highest)
	for n := highest + 1; ; n++ {
		short, cancel := context.WithTimeout(ctx, dbQueryTimeout)
		_, err := conn.Exec(short, "INSERT INTO t VALUES ($1)", n)
		cancel()
		if err != nil {
			return err
		}
		d.confirmed.Store(n)
	}
}

// prepare waits for PostgreSQL and creates the table that write fills.
func (d *database) prepare() {
	d.retry("PostgreSQL responds", func(ctx context.Context, conn *pgx.Conn) error {
		var fsync string
		if err := conn.QueryRow(ctx, "SHOW fsync").Scan(&fsync); err != nil {
			return err
		}
		if fsync != "on" {
			return errors.New("fsync is " + fsync)
		}
		_, err := conn.Exec(ctx, "CREATE TABLE IF NOT EXISTS t (n bigint PRIMARY KEY)")
		return err
	})
}

// checkNoLoss fails the test unless every confirmed transaction is present.
func (d *database) checkNoLoss() {
	d.retry("all confirmed transactions are present", func(ctx context.Context, conn *pgx.Conn) error {
		var count, highest int64
		if err := conn.QueryRow(ctx, "SELECT count(*), coalesce(max(n), 0) FROM t").Scan(&count, &highest); err != nil {
			return err
		}
		last := d.confirmed.Load()
		// There may be one extra transaction whose acknowledgement was lost.
		if count != highest || highest < last || highest > last+1 {
			d.t.Fatalf("%d transactions were confirmed; found %d, the highest is %d", last, count, highest)
		}
		d.t.Logf("%d transactions were confirmed; found %d", last, count)
		return nil
	})
}
