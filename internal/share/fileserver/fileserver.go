// Package fileserver is the main process of a share's container. It runs NFS-Ganesha, keeps
// Ganesha's export and the container's firewall equal to the client list that the agent sends, and
// reports the file system's usage.
//
// It knows nothing about the catalog. Restarting and fencing the container belong to the agent and
// the supervisor.
package fileserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"

	"github.com/google/renameio/v2"

	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/firewall"
)

// These are the directories on a share's volume. Only exportDir is exported.
const (
	exportDir   = "export"
	recoveryDir = "recovery"
)

// Options configures Run. All fields are required.
type Options struct {
	// Socket is the path of the agent's socket; see share.SocketName.
	Socket string
	// Output receives Ganesha's log.
	Output io.Writer
	Log    *slog.Logger
}

// Run serves the share at share.VolumeDir until ctx is done, and then returns nil. It returns an
// error if Ganesha exits or hangs, so that the container is restarted. Run must be called in the
// share's own container, because it replaces the firewall and writes to /etc.
func Run(ctx context.Context, o Options) error {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	files, err := openBackend()
	if err != nil {
		return err
	}
	release, err := ganeshaRelease(context.WithoutCancel(ctx))
	if err != nil {
		return err
	}
	exports := make(chan share.Export)
	running.Go(func() { followAgent(ctx, o.Socket, files, exports, o.Log) })

	records := recovery{dir: filepath.Join(share.VolumeDir, recoveryDir), log: o.Log}
	var first share.Export
	select {
	case first = <-exports:
	case <-ctx.Done():
		return nil
	}
	saved, err := records.open()
	if err != nil {
		return err
	}
	defer saved.close()
	if err := records.restore(saved, liveRecordsDir, first); err != nil {
		return err
	}
	apply := func(e share.Export) error { return configure(e, ganeshaConfig(e, files, release), records) }
	if err := apply(first); err != nil {
		return err
	}
	server, err := startGanesha(o.Output)
	if err != nil {
		return err
	}
	// The records are saved until Ganesha has exited, and Ganesha must not run if they cannot be.
	persist, stopPersisting := context.WithCancel(context.WithoutCancel(ctx))
	persisted := make(chan error, 1)
	running.Go(func() {
		defer cancel()
		persisted <- persistRecords(persist, liveRecordsDir, saved)
	})
	err = supervise(ctx, server, exports, apply)
	server.kill()
	stopPersisting()
	return errors.Join(err, <-persisted, records.forgetPlacement())
}

// supervise applies new exports to a running Ganesha until it fails or ctx is done.
func supervise(ctx context.Context, server *ganesha, exports <-chan share.Export, apply func(share.Export) error) error {
	var watching sync.WaitGroup
	defer watching.Wait()
	watch, cancel := context.WithCancel(ctx)
	defer cancel()
	ready, hung := make(chan struct{}), make(chan error, 1)
	watching.Go(func() { hung <- watchdog(watch, ping, func() { close(ready) }) })

	// Ganesha is killed by a SIGHUP that arrives before it has started, so exports wait until then.
	var pending <-chan share.Export
	for started := ready; ; {
		select {
		case <-started:
			started, pending = nil, exports
		case e := <-pending:
			if err := apply(e); err != nil {
				return err
			}
			if err := server.reload(); err != nil {
				return err
			}
		case <-server.exited:
			return fmt.Errorf("the NFS-Ganesha process ended: %s", server.cmd.ProcessState)
		case err := <-hung:
			if ctx.Err() == nil {
				return err
			}
		case <-ctx.Done():
			return nil
		}
	}
}

// configure makes the firewall, Ganesha's configuration file and the saved placement match e.
func configure(e share.Export, config string, records recovery) error {
	if err := firewall.Admit(e.Clients); err != nil {
		return fmt.Errorf("update the share's firewall: %w", err)
	}
	if err := renameio.WriteFile(configPath, []byte(config), 0o600); err != nil {
		return fmt.Errorf("write the NFS-Ganesha configuration: %w", err)
	}
	// Access changes must take effect even if the volume is full.
	if err := records.savePlacement(e); err != nil {
		records.log.Warn("failed to save the clients' placement; the next failover may be slower", "err", err)
	}
	return nil
}

// prepareVolume creates the directories of a new share. The exported directory starts out writable
// by all users, because a workload may run as any user. Later changes to its mode are kept.
func prepareVolume(dir string) error {
	export := filepath.Join(dir, exportDir)
	switch info, err := os.Lstat(export); {
	case err == nil && !info.IsDir():
		return fmt.Errorf("%s on the share's volume is not a directory", exportDir)
	case !errors.Is(err, os.ErrNotExist):
		return err
	}
	staged := export + ".new"
	if err := claimDir(staged); err != nil {
		return fmt.Errorf("create the exported directory: %w", err)
	}
	if err := errors.Join(os.Chmod(staged, 0o777), os.Chmod(dir, 0o711)); err != nil {
		return fmt.Errorf("create the exported directory: %w", err)
	}
	return os.Rename(staged, export)
}
