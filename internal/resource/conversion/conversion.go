// Package conversion converts untrusted files in a helper process, so that no input can exhaust or stall the daemon.
//
// The helper is this executable. Its time and memory are always limited. If [Confined] is true, it also runs as the user nobody,
// in an empty file system and without a network. The conversions themselves belong to the packages that know their formats.
package conversion

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/host/capability"
	"github.com/argon-cluster/argon/internal/host/sandbox"
	"github.com/argon-cluster/argon/internal/resource"
)

const (
	// maxResponseBytes leaves space for a plan, which a client sends back together with the converted documents.
	maxResponseBytes = 3 << 20
	timeout          = 20 * time.Second
	memoryBytes      = 1 << 30
	// nobody is the user and group of a confined helper.
	nobody = 65534
	// exitInvalid is the helper's exit status if its output is an error message about the input.
	exitInvalid = 3
)

// Confined reports whether helpers are confined, which needs root with CAP_SYS_ADMIN.
func Confined() bool { return os.Geteuid() == 0 && capability.SysAdmin() }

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
	cmd := exec.CommandContext(ctx, "/proc/self/exe", command)
	cmd.Args[0], cmd.Stdin, cmd.Env = "argon", bytes.NewReader(input), []string{"HOME=/home", "GOMAXPROCS=1"}
	if Confined() {
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS | unix.CLONE_NEWNET}
	}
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
	if err := restrict(); err != nil {
		return nil, fmt.Errorf("confine the helper: %w", err)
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

// restrict limits the memory of the process. A confined process also moves into an empty tmpfs, and drops its privileges.
func restrict() error {
	if err := sandbox.LimitMemory(memoryBytes); err != nil || !Confined() {
		return err
	}
	own, _ := os.Readlink("/proc/self/ns/mnt")
	if parent, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/mnt", os.Getppid())); own == parent {
		return errors.New("the process was not started in a new mount namespace")
	}
	for _, step := range []func() error{
		func() error { return unix.Mount("tmpfs", "/proc", "tmpfs", unix.MS_NOEXEC, "size=16m") }, // any directory would do
		func() error { return unix.Chroot("/proc") },
		func() error { return os.Chdir("/") },
		func() error { return syscall.Setgroups(nil) },
		func() error { return syscall.Setgid(nobody) },
		func() error { return syscall.Setuid(nobody) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}
