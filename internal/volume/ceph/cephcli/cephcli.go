// Package cephcli runs Ceph's command-line programs against one Ceph cluster. It writes their
// configuration, decodes their output and converts their exit codes to errors.
//
// The commands themselves belong to the packages that manage images, file systems and daemons.
package cephcli

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sync/errgroup"
)

// BlocklistSeconds is the lifetime of a blocklist entry: ten years. With Ceph's default of one hour,
// a client that was paused for longer could write again.
const BlocklistSeconds = 10 * 365 * 24 * 60 * 60

// Client runs commands as one CephX user. It is immutable and safe for concurrent use.
type Client struct {
	// Conf is the path of a ceph.conf that contains the user's key.
	Conf string
	// FSID identifies the cluster.
	FSID string
	// Monitors holds the monitors' addresses.
	Monitors []netip.AddrPort
	// User is the CephX user, without the prefix "client.".
	User string
	// Pool is the pool for RBD images, and FileSystem is the CephFS file system for shares.
	Pool, FileSystem string
}

// Command returns a command that runs a Ceph program, such as "ceph" or "rbd", as the client's user.
// The program is killed when ctx is done or the thread that started it exits, so the caller must
// lock its goroutine to its thread until the program has finished.
func (c *Client) Command(ctx context.Context, program string, args ...string) *exec.Cmd {
	return child(ctx, program, append([]string{"--conf", c.Conf, "--id", c.User}, args...))
}

func child(ctx context.Context, program string, args []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// Run runs a Ceph program and returns its standard output. Commands wait indefinitely for
// unavailable OSDs, so ctx should have a deadline. If the program fails, the error is an *Error.
func (c *Client) Run(ctx context.Context, program string, args ...string) ([]byte, error) {
	stdout, _, err := run(ctx, c.Command(ctx, program, args...), program+" "+strings.Join(args, " "))
	return stdout, err
}

// plainArgument matches names, numbers and addresses, which ceph cannot mistake for an option or split.
var plainArgument = regexp.MustCompile(`^[\w\[][\w.:/\[\]-]*$`)

// Batch runs monitor commands in order in one ceph process, which saves half a second for each command
// after the first. A failed command does not stop the others. Arguments must match plainArgument.
func (c *Client) Batch(ctx context.Context, commands ...[]string) error {
	if len(commands) == 0 {
		return nil
	}
	var lines []string
	for _, args := range commands {
		if slices.ContainsFunc(args, func(arg string) bool { return !plainArgument.MatchString(arg) }) {
			return fmt.Errorf("invalid Ceph command %q: an argument would need quoting", args)
		}
		lines = append(lines, strings.Join(args, " "))
	}
	cmd, command := c.Command(ctx, "ceph"), "ceph "+strings.Join(lines, "; ")
	cmd.Stdin = strings.NewReader(strings.Join(lines, "\n") + "\n")
	_, stderr, err := run(ctx, cmd, command)
	for line := range strings.Lines(string(stderr)) { // The exit code does not reflect the commands.
		if strings.HasPrefix(line, "Error ") {
			return fmt.Errorf("%s: %s", command, strings.TrimSpace(line))
		}
	}
	return err
}

// Python runs a script with the interpreter that has Ceph's Python bindings. The script's first two
// arguments are the client's Conf and User.
func (c *Client) Python(ctx context.Context, script string, args ...string) error {
	return Exec(ctx, append([]string{"/usr/bin/python3", "-I", "-c", script, c.Conf, c.User}, args...)...)
}

// Exec runs a program that takes no client options. The program dies with this process, so it never
// overlaps with an attempt after a restart.
func Exec(ctx context.Context, command ...string) error {
	_, _, err := run(ctx, child(ctx, command[0], command[1:]), command[0])
	return err
}

// run returns the output of a successful program. The command argument describes it in errors.
func run(ctx context.Context, cmd *exec.Cmd, command string) (stdout, stderr []byte, err error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var output, messages bytes.Buffer
	if cmd.Stderr = &messages; cmd.Stdout == nil {
		cmd.Stdout = &output
	}
	if err = cmd.Run(); err == nil {
		return output.Bytes(), messages.Bytes(), nil
	}
	if ctx.Err() != nil {
		return nil, nil, fmt.Errorf("%s: %w", command, context.Cause(ctx))
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() {
		return nil, nil, &Error{Command: command, Errno: syscall.Errno(exit.ExitCode()), Message: LastLine(messages.Bytes())}
	}
	return nil, nil, fmt.Errorf("%s: %w", command, err)
}

// JSON is like Run, but requests JSON output and decodes it into result.
func (c *Client) JSON(ctx context.Context, result any, program string, args ...string) error {
	out, err := c.Run(ctx, program, append(args[:len(args):len(args)], "--format", "json")...)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(out, result); err != nil {
		return fmt.Errorf("decode output of %s %s: %w", program, strings.Join(args, " "), err)
	}
	return nil
}

// JSONStream is like JSON for output of any size, which decode must consume.
func (c *Client) JSONStream(ctx context.Context, decode func(*json.Decoder) error, program string, args ...string) error {
	cmd, command := c.Command(ctx, program, slices.Concat(args, []string{"--format", "json"})...), program+" "+strings.Join(args, " ")
	output, sink := io.Pipe()
	cmd.Stdout = sink
	var decoding errgroup.Group
	decoding.Go(func() error {
		err := decode(json.NewDecoder(output))
		_, _ = io.Copy(io.Discard, output) // It only lets the program finish.
		return err
	})
	_, _, err := run(ctx, cmd, command)
	_ = sink.Close() // Closing a pipe cannot fail.
	if invalid := decoding.Wait(); err == nil && invalid != nil {
		return fmt.Errorf("decode output of %s: %w", command, invalid)
	}
	return err
}

// Error is the failure of a Ceph program. Most programs exit with an errno, so callers can test for
// one with errors.Is.
type Error struct {
	Command string
	Errno   syscall.Errno
	// Message is the last line of the program's standard error.
	Message string
}

func (e *Error) Error() string { return e.Command + ": " + e.Message }

func (e *Error) Unwrap() error { return e.Errno }

// LastLine returns the last non-empty line of a program's output.
func LastLine(output []byte) string {
	text := strings.TrimSpace(string(output))
	return text[strings.LastIndexAny(text, "\r\n")+1:]
}
