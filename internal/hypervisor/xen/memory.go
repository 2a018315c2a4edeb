package xen

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/fdpass"
	"github.com/argon-cluster/argon/internal/host/splice"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/shim"
)

// progressInterval is how often the progress of a live migration is reported.
const progressInterval = 500 * time.Millisecond

// Send implements hypervisor.Migrator.
func (g *guest) Send(ctx context.Context, conns []net.Conn, progress func(hypervisor.Transfer)) error {
	file, err := g.driver.relay(conns[0])
	if err != nil {
		return fmt.Errorf("guest %s: pass connection to the shim: %w", g.id, err)
	}
	defer file.Close()
	sending, stop := context.WithCancel(ctx)
	var reporting sync.WaitGroup
	reporting.Go(func() {
		for backoff.Sleep(sending, progressInterval) == nil {
			if reply, err := g.call(sending, shim.Request{Op: shim.Describe}); err == nil {
				progress(reply.Transfer)
			}
		}
	})
	reply, err := g.call(ctx, shim.Request{Op: shim.Send, File: file})
	stop()
	reporting.Wait()
	progress(reply.Transfer)
	return err
}

// relay takes over a connection, and returns a socket that forwards to it.
func (h *Hypervisor) relay(remote net.Conn) (*os.File, error) {
	local, theirs, err := fdpass.Pair(unix.SOCK_STREAM)
	if err != nil {
		return nil, errors.Join(err, remote.Close())
	}
	h.wg.Go(func() { splice.Join(h.ctx, local, remote) })
	return theirs, nil
}

// Finish implements hypervisor.Migrator.
func (g *guest) Finish(ctx context.Context) (hypervisor.Transfer, error) {
	reply, err := g.call(ctx, shim.Request{Op: shim.Finish})
	return reply.Transfer, err
}

// StopSending implements hypervisor.Migrator.
func (g *guest) StopSending(ctx context.Context) error {
	return g.do(ctx, shim.Request{Op: shim.StopSending})
}

// DropSave implements hypervisor.Saver.
func (g *guest) DropSave(ctx context.Context) error {
	return g.do(ctx, shim.Request{Op: shim.DropSave})
}

// PrepareSave implements hypervisor.Saver.
func (g *guest) PrepareSave(ctx context.Context) (hypervisor.SaveMode, error) {
	return hypervisor.SaveMode{Reason: "Xen saves only the memory of a suspended domain"}, g.do(ctx, shim.Request{Op: shim.PrepareSave})
}

// Save implements hypervisor.Saver. The memory goes to an unlinked local file first, so that the
// guest does not wait for other servers.
func (g *guest) Save(ctx context.Context, _ bool) (hypervisor.Saved, error) {
	spool, err := os.CreateTemp(g.driver.opts.SpoolDir, "memory-*")
	if err != nil {
		return hypervisor.Saved{}, fmt.Errorf("create spool file for guest memory: %w", err)
	}
	if err = os.Remove(spool.Name()); err == nil {
		err = g.do(ctx, shim.Request{Op: shim.Save, File: spool})
	}
	if err == nil {
		_, err = spool.Seek(0, io.SeekStart)
	}
	if err != nil {
		return hypervisor.Saved{}, errors.Join(fmt.Errorf("save guest memory: %w", err), spool.Close())
	}
	return hypervisor.Saved{Memory: spool, Stopped: time.Unix(0, g.pausedAt.Load())}, nil
}

// restore streams saved memory to the shim. It reads memory to EOF, which confirms that the state is
// complete.
func (g *guest) restore(ctx context.Context, memory io.Reader) error {
	r, w, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("create memory stream: %w", err)
	}
	copied := make(chan error, 1)
	go func() {
		defer w.Close()
		_, err := io.CopyBuffer(struct{ io.Writer }{w}, memory, make([]byte, 1<<20))
		copied <- err
	}()
	err = g.do(ctx, shim.Request{Op: shim.Restore, File: r})
	_ = r.Close()
	if err != nil {
		_ = w.Close()
	}
	// An error from memory explains the shim's error. An error from the pipe only results from it.
	if readErr := <-copied; err == nil || !errors.Is(readErr, os.ErrClosed) && !errors.Is(readErr, unix.EPIPE) {
		return cmp.Or(readErr, err)
	}
	return err
}
