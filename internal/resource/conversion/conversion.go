// Package conversion converts untrusted files in a helper process, so that no input can exhaust or stall the daemon.
//
// The helper is this executable. Its time and memory are limited, and [sandbox.Isolate] confines it.
// The conversions themselves belong to the packages that know their formats.
package conversion

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/sync/semaphore"
	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/host/sandbox"
	"github.com/argon-cluster/argon/internal/resource"
)

const (
	// maxResponseBytes leaves space for a plan, which a client sends back together with the converted documents.
	maxResponseBytes = 3 << 20
	timeout          = 20 * time.Second
	memoryBytes      = 1 << 30
	// exitInvalid is the helper's exit status if its output is an error message about the input.
	exitInvalid = 3
)

// Runner runs one helper at a time. It is safe for concurrent use.
type Runner struct{ helpers *semaphore.Weighted }

// NewRunner returns an idle Runner.
func NewRunner() Runner { return Runner{semaphore.NewWeighted(1)} }

// Run converts req to res. The command is the argument with which this executable calls [Serve], and what names the input in
// errors. An input that the helper rejects, or that exceeds its limits, is an invalid argument.
func (r Runner) Run(ctx context.Context, command, what string, req, res proto.Message) error {
	if err := r.helpers.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.helpers.Release(1)
	input, err := proto.Marshal(req)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	cmd := sandbox.Helper(ctx, command)
	cmd.Stdin, cmd.Env = bytes.NewReader(input), append(cmd.Env, "GOMAXPROCS=1")
	output, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == exitInvalid {
		return resource.Invalidf("%s", output)
	} else if ok {
		cause, _, _ := strings.Cut(string(exit.Stderr), "\n")
		return resource.Invalidf("convert %s within %v and %s of memory: %.200s",
			what, timeout, humanize.IBytes(memoryBytes), cmp.Or(cause, exit.String()))
	} else if err != nil {
		return fmt.Errorf("start the helper for the %s: %w", what, err)
	}
	return proto.Unmarshal(output, res)
}

// Serve is the helper. It restricts the calling process, reads req from in, and writes the result of convert or an error
// message to out. It returns the exit status.
func Serve(in io.Reader, out io.Writer, req proto.Message, convert func() (proto.Message, error)) int {
	output, err := respond(in, req, convert)
	status := 0
	if err != nil { // Parsers quote their input.
		output, status = fmt.Appendf(nil, "%.4000s", strings.ToValidUTF8(err.Error(), "?")), exitInvalid
	}
	if _, err := out.Write(output); err != nil {
		return 1
	}
	return status
}

func respond(in io.Reader, req proto.Message, convert func() (proto.Message, error)) ([]byte, error) {
	if err := sandbox.Isolate(memoryBytes); err != nil {
		return nil, err
	}
	input, err := io.ReadAll(in)
	if err != nil {
		return nil, err
	}
	if err := proto.Unmarshal(input, req); err != nil {
		return nil, err
	}
	res, err := convert()
	if err != nil {
		return nil, err
	}
	if proto.Size(res) > maxResponseBytes {
		return nil, fmt.Errorf("the result of the conversion is larger than %s", humanize.IBytes(maxResponseBytes))
	}
	return proto.Marshal(res)
}
