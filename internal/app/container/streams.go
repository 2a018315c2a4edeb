package container

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/link"
)

// This file copies the standard streams of a command. The daemon copies them to pipes that only the shim has, and the shim copies
// those to the command's own pipes or terminal. A container can keep a pipe or a terminal locked, for example with splice(2). If
// the daemon had it open too, not even SIGKILL would end the daemon.

// newPipes creates the pipes for stdin, stdout and stderr. It returns the caller's ends and the command's ends.
func newPipes() (ours, theirs []*os.File, _ error) {
	for stream := range link.MaxFiles {
		r, w, err := os.Pipe()
		if err != nil {
			link.CloseAll(slices.Concat(ours, theirs))
			return nil, nil, fmt.Errorf("create pipe: %w", err)
		}
		if stream == 0 {
			r, w = w, r
		}
		ours, theirs = append(ours, r), append(theirs, w)
	}
	return ours, theirs, nil
}

// pollable returns non-blocking duplicates of the files, on which Close interrupts Read and Write.
func pollable(files ...*os.File) (own []*os.File, _ error) {
	for _, f := range files {
		fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
		if err == nil {
			err = unix.SetNonblock(fd, true)
		}
		if err != nil {
			link.CloseAll(own)
			return nil, fmt.Errorf("dup file descriptor: %w", err)
		}
		own = append(own, os.NewFile(uintptr(fd), f.Name()))
	}
	return own, nil
}

// streamCopy copies a command's streams in the background.
type streamCopy struct {
	stdin   io.Closer
	command []*os.File
	// delivered is closed once all output has ended.
	delivered chan struct{}
	running   sync.WaitGroup
}

// copyStreams takes ownership of stdin, and of the files that are connected to a command: one for its input, and one for
// each output. A nil stdin is empty, and a nil output is discarded. The caller must call stop.
func copyStreams(command []*os.File, stdin io.ReadCloser, outputs ...io.Writer) *streamCopy {
	stdin = cmp.Or(stdin, io.NopCloser(strings.NewReader("")))
	c := &streamCopy{stdin: stdin, command: command, delivered: make(chan struct{})}
	c.running.Go(func() {
		copyPlainly(command[0], stdin) // The command need not read all its input.
		_ = command[0].Close()
	})
	c.running.Go(func() {
		defer close(c.delivered)
		var copying sync.WaitGroup
		defer copying.Wait()
		for i, from := range command[1:] {
			copying.Go(func() {
				copyPlainly(cmp.Or(outputs[i], io.Discard), from)
				copyPlainly(io.Discard, from) // The command must not block on output that cannot be written.
			})
		}
	})
	return c
}

// copyPlainly copies until either side ends. It hides the files from io.Copy, which might use a system call that locks both.
func copyPlainly(to io.Writer, from io.Reader) {
	_, _ = io.Copy(struct{ io.Writer }{to}, struct{ io.Reader }{from})
}

// drain waits until all output has been delivered, including that of processes that the command left running.
func (c *streamCopy) drain(ctx context.Context) error {
	select {
	case <-c.delivered:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for command output: %w", ctx.Err())
	}
}

// stop closes stdin and the command's files, and waits until the copying has ended. No write to an output may block forever.
func (c *streamCopy) stop() {
	_ = c.stdin.Close()
	link.CloseAll(c.command)
	c.running.Wait()
}
