package shim

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xl"
)

// This file migrates the domain. See memory.go for how the shim controls xl.

// receive is the target side of a live migration.
func (s *shim) receive(conn *net.UnixConn) {
	_ = s.exclusively(s.life, func() error {
		if s.id != 0 {
			return nil // Only the first connection counts.
		}
		if err := s.restore(conn); err != nil {
			fmt.Fprintln(conn, err)
			return s.exitOn(err)
		}
		s.publish()
		_, err := io.WriteString(conn, restored)
		return err
	})
}

// send starts a migration, and returns when the guest is suspended and little remains to be sent.
func (s *shim) send(ctx context.Context, socket *os.File) error {
	if s.paused {
		return errors.New("a paused Xen domain cannot be migrated")
	}
	s.endOutgoing()
	target, err := net.FileConn(socket)
	if err != nil {
		return err
	}
	s.sent.Store(0)
	copyMemory := s.preCopy
	if s.config.StopAndCopy {
		copyMemory = s.stopAndCopy
	}
	if err = copyMemory(ctx, target); err == nil {
		err = s.quiesce(ctx)
	}
	if err != nil {
		_ = target.Close()
		return errors.Join(err, s.resume())
	}
	s.status = hypervisor.Status{State: hypervisor.Switchover}
	return nil
}

// preCopy sends the memory while the guest runs.
//
// The shim plays the receiver for `xl migrate`, but never acknowledges the transfer. The domain
// therefore stays suspended until the shim is killed, or closes the stream to abort the migration.
func (s *shim) preCopy(ctx context.Context, target net.Conn) error {
	p, stream, err := s.startMigrate()
	if err != nil {
		return err
	}
	s.outgoing = &outgoing{xl: p, stream: stream, preCopy: true}
	s.relay(target)
	return s.awaitSuspend(ctx)
}

// stopAndCopy suspends the guest and then sends its memory.
func (s *shim) stopAndCopy(ctx context.Context, target net.Conn) error {
	if err := s.prepareSave(); err != nil {
		return err
	}
	if err := s.suspendForSave(ctx); err != nil {
		return err
	}
	s.relay(target)
	o := s.outgoing
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-o.xl.Done:
		return o.xl.Wait()
	case <-o.answered:
		return o.result
	}
}

// relay starts to copy xl's stream to the target, and to wait for the target's answer. It must not
// close the stream, because `xl migrate` would then resume the guest.
func (s *shim) relay(target net.Conn) {
	o := s.outgoing
	o.target, o.answered = target, make(chan struct{})
	s.tasks.Go(func() {
		defer context.AfterFunc(s.life, func() { _ = o.stream.Close() })()
		_ = copyStream(target, o.stream, &s.sent) // The target's response reports the outcome.
	})
	s.use(target, func() {
		defer close(o.answered)
		o.result = readAnswer(target)
	})
}

// startMigrate runs `xl migrate`, and returns the stream that xl sends.
func (s *shim) startMigrate() (p *xl.Process, stream *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("create migration stream: %w", err)
	}
	_ = unix.SetNonblock(fds[0], true) // This lets Close interrupt a read.
	stream, theirs := os.NewFile(uintptr(fds[0]), "migration"), os.NewFile(uintptr(fds[1]), "migration")
	defer theirs.Close()
	if _, err = stream.WriteString(xl.ReceiverBanner); err == nil {
		p, err = xl.Start(s.life, theirs, "migrate", "-s", "", s.id.String(), relayCommand)
	}
	if err != nil {
		return nil, nil, errors.Join(err, stream.Close())
	}
	return p, stream, nil
}

func readAnswer(target io.Reader) error {
	switch line, _ := bufio.NewReader(io.LimitReader(target, 500)).ReadString('\n'); line {
	case restored:
		return nil
	case "":
		return errors.New("the connection to the target was closed")
	default:
		return fmt.Errorf("the target reported: %q", strings.TrimSpace(line))
	}
}

// finish waits until the target has restored the domain.
func (s *shim) finish(ctx context.Context) error {
	o := s.outgoing
	if !o.isMigration() {
		return errors.New("no live migration is in progress")
	}
	var failed <-chan struct{}
	if o.preCopy {
		failed = o.xl.Done
	}
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-failed:
		return cmp.Or(o.xl.Wait(), errors.New("xl exited during the live migration"))
	case <-o.answered:
	}
	if o.result == nil {
		s.status, s.downtime = hypervisor.Status{State: hypervisor.Migrated}, time.Since(o.suspendedAt)
	}
	return o.result
}

func (s *shim) stopSending() error {
	if s.status.State != hypervisor.Switchover {
		return nil
	}
	return s.resume()
}
