// Package xl runs Xen's xl command, and implements the formats that xl reads and writes: domain
// configurations, the output of `xl info`, and the header of a saved domain.
//
// The package keeps no state. A domain's lifecycle belongs in package shim.
package xl

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Process is a running xl command.
type Process struct {
	// Done is closed when the command has exited.
	Done    chan struct{}
	process *os.Process
	err     error
	stdout  bytes.Buffer
	stderr  limitedBuffer
}

// StreamFD is the descriptor on which a command inherits its stream.
const StreamFD = "3"

// Start runs xl until it exits or ctx is done. If stream is not nil, xl inherits it as StreamFD. The
// caller must wait for the process.
func Start(ctx context.Context, stream *os.File, args ...string) (*Process, error) {
	p := &Process{Done: make(chan struct{})}
	cmd := exec.CommandContext(ctx, "xl", args...)
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = &p.stdout, &p.stderr, []*os.File{stream}
	cmd.WaitDelay = time.Second // A child of xl may keep the pipes open.
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("xl %s: %w", args[0], err)
	}
	p.process = cmd.Process
	go func() {
		defer close(p.Done)
		if err := cmd.Wait(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
			p.err = fmt.Errorf("xl %s: %s", args[0], cmp.Or(firstError(string(p.stderr)), cmp.Or(ctx.Err(), err).Error()))
		}
	}()
	return p, nil
}

// Kill kills the command, unless it has exited.
func (p *Process) Kill() { _ = p.process.Kill() }

// Wait waits for the command to exit. It may be called any number of times.
func (p *Process) Wait() error {
	<-p.Done
	return p.err
}

// Run runs xl and waits for it to exit.
func Run(ctx context.Context, args ...string) error {
	p, err := Start(ctx, nil, args...)
	if err != nil {
		return err
	}
	return p.Wait()
}

// RunStrict is like Run for a command that exits with 0 even after libxl has reported an error.
func RunStrict(ctx context.Context, args ...string) error {
	p, err := Start(ctx, nil, args...)
	if err == nil {
		err = p.Wait()
	}
	if err == nil && errorLine.Match(p.stderr) {
		return fmt.Errorf("xl %s: %s", args[0], firstError(string(p.stderr)))
	}
	return err
}

// limitedBuffer keeps the start of a command's output. A hostile stream can make xl print without end.
type limitedBuffer []byte

func (b *limitedBuffer) Write(p []byte) (int, error) {
	const limit = 64 << 10
	*b = append(*b, p[:min(len(p), limit-len(*b))]...)
	return len(p), nil
}

var (
	// errorLine matches an error from libxl or libxc, and captures it without the source location.
	errorLine = regexp.MustCompile(`(?m)^\w+: error: (?:panic: )?(?:\S+\.c:\d+: ?\w+: )?(?:Domain \d+:)?(.+)$`)
	// progressLine matches the progress messages of xl.
	progressLine = regexp.MustCompile(`(?m)^(Parsing config|Saving to|Loading new|xc: info|libxl: warning).*\n`)
)

// firstError returns the cause of a failure from xl's output. The later lines only describe the
// cleanup.
func firstError(output string) string {
	line, _, _ := strings.Cut(progressLine.ReplaceAllString(output, ""), "\n")
	if m := errorLine.FindStringSubmatch(output); m != nil {
		line = m[1]
	}
	quoted := strconv.Quote(fmt.Sprintf("%.300s", strings.TrimSpace(line))) // A guest's kernel can influence the text.
	return quoted[1 : len(quoted)-1]
}
