package fileserver

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/share"
)

const (
	usageInterval = 2 * time.Second
	redialPause   = 500 * time.Millisecond
)

// followAgent passes the agent's exports to a channel and reports usage, until ctx is done. While
// the daemon is down, the file server keeps serving the last export.
func followAgent(ctx context.Context, socket string, files backend, exports chan<- share.Export, log *slog.Logger) {
	for {
		if conn, err := new(net.Dialer).DialContext(ctx, "unix", socket); err == nil {
			if err := exchange(ctx, conn, files, exports); ctx.Err() == nil {
				log.Warn("lost the connection to the agent; reconnecting", "err", err)
			}
		}
		if backoff.Sleep(ctx, redialPause) != nil {
			return
		}
	}
}

// exchange serves one connection to the agent until it fails, and closes it.
func exchange(ctx context.Context, conn net.Conn, files backend, exports chan<- share.Export) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		<-ctx.Done()
		return conn.Close()
	})
	g.Go(func() error {
		for in := json.NewDecoder(conn); ; {
			var e share.Export
			if err := in.Decode(&e); err != nil {
				return fmt.Errorf("read the export: %w", err)
			}
			select {
			case exports <- e:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	})
	g.Go(func() error {
		for out := json.NewEncoder(conn); ; {
			u, err := files.measure()
			if err == nil {
				err = out.Encode(u)
			}
			if err != nil {
				return fmt.Errorf("report usage: %w", err)
			}
			if err := backoff.Sleep(ctx, usageInterval); err != nil {
				return err
			}
		}
	})
	return g.Wait()
}

func measure(dir string) (share.Usage, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return share.Usage{}, fmt.Errorf("statfs %s: %w", dir, err)
	}
	block := uint64(fs.Bsize)
	return share.Usage{UsedBytes: (fs.Blocks - fs.Bavail) * block, TotalBytes: fs.Blocks * block, Files: fs.Files - fs.Ffree}, nil
}
