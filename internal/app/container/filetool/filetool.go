// Package filetool is the program through which files are copied to and from a container, whose image need not have tar.
//
// It runs as an ordinary process of the container, so no path or symbolic link can lead to the server's files
// (docs/decisions/0122). Transporting its streams and choosing the container belong to its callers.
package filetool

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/host/tartree"
)

const (
	// Path is where containers have the executable.
	Path = "/dev/argon"
	// Subcommand is the first argument, for which the executable must call Main.
	Subcommand = "file-tool"
	// ExitNotEmpty is the exit status of Seed for a directory that has files.
	ExitNotEmpty = 3
)

// These are the operations. Archives have the format of package tartree. Paths must be absolute, and in the working
// directory.
const (
	// Send takes a path, and writes its archive to standard output.
	Send = "send"
	// Receive takes the source and the target of Extract, and extracts standard input.
	Receive = "receive"
	// ReceiveOwned is like Receive, but keeps the owners.
	ReceiveOwned = "receive-owned"
	// Seed takes a directory. If that is empty, it extracts all of standard input there, with the owners, or nothing.
	Seed = "seed"
	// Idle runs until the container has had no other process for a minute.
	Idle = "idle"
)

// Command returns the command line of an operation.
func Command(operation string, args ...string) []string {
	return append([]string{Path, Subcommand, operation}, args...)
}

// IsIdle reports whether a container's command is Idle, which needs neither an image nor a network.
func IsIdle(command []string) bool { return slices.Equal(command, Command(Idle)) }

// ErrNotEmpty is the error that ExitNotEmpty stands for.
var ErrNotEmpty = errors.New("the directory is not empty")

// Main takes the arguments after Subcommand, and returns the exit status.
func Main(ctx context.Context, args []string, in io.Reader, out, errs io.Writer) int {
	err := run(ctx, args, in, out)
	if err == nil {
		return 0
	}
	if errors.Is(err, fs.ErrPermission) {
		err = fmt.Errorf("%w: copy as another user", err)
	}
	fmt.Fprintln(errs, err)
	if errors.Is(err, ErrNotEmpty) {
		return ExitNotEmpty
	}
	return 1
}

func run(ctx context.Context, args []string, in io.Reader, out io.Writer) error {
	is := func(operation string, count int) bool { return len(args) == count+1 && args[0] == operation }
	switch {
	case len(args) > 1 && leavesWorkDir(args[len(args)-1]):
		return errors.New("the path leads out of the volume or the share")
	case is(Send, 1):
		return Write(out, args[1])
	case is(Receive, 2):
		return Extract(in, args[1], args[2], tartree.Basic)
	case is(ReceiveOwned, 2):
		return Extract(in, args[1], args[2], tartree.Owners)
	case is(Seed, 1):
		return seed(in, args[1])
	case is(Idle, 0):
		idle(ctx)
		return nil
	}
	return fmt.Errorf("invalid arguments %q", args)
}

// leavesWorkDir keeps a copy that is meant for a mount from landing in the temporary files of its container.
func leavesWorkDir(path string) bool {
	resolved, err := filepath.EvalSymlinks(path)
	if err != nil {
		parent, _ := filepath.Split(strings.TrimRight(path, "/"))
		resolved, err = filepath.EvalSymlinks(parent)
	}
	dir, _ := os.Getwd()
	return err == nil && !filetree.Within(resolved, dir)
}

// Write archives a file or a directory. It follows a symbolic link at the path itself.
func Write(to io.Writer, path string) error {
	path, err := filepath.EvalSymlinks(path)
	if err != nil {
		return cmp.Or(errors.Unwrap(err), err) // The user may know the file by another path.
	}
	buffered := bufio.NewWriterSize(to, 256<<10)
	if err := tartree.Write(buffered, path); err != nil {
		return err
	}
	return buffered.Flush()
}

// Extract extracts the archive of a source. As with cp(1), a target that is a directory receives the source under its
// last path element, which may be ".". Any other target is replaced by the source.
func Extract(from io.Reader, source, target string, keep tartree.Attributes) error {
	if resolved, err := filepath.EvalSymlinks(target); err == nil {
		target = resolved
	}
	switch info, err := os.Stat(target); {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return errors.Unwrap(err)
	case err != nil, info.Mode().IsRegular():
	case info.IsDir():
		target = filepath.Join(target, filepath.Join("/", filepath.Base(source))) // ".." counts as ".".
	default:
		return errors.New("the destination is neither a file nor a directory")
	}
	return tartree.Extract(from, target, keep)
}

func seed(from io.Reader, dir string) error {
	seeded, err := filetree.SeedWith(dir, func(path string) error { return tartree.Extract(from, path, tartree.Owners) })
	if err != nil {
		return err
	}
	if !seeded {
		return ErrNotEmpty
	}
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// idle returns a minute after the last copy, so that the job of a killed client releases its volume.
func idle(ctx context.Context) {
	for used := time.Now(); time.Since(used) < time.Minute && backoff.Sleep(ctx, time.Second) == nil; {
		if processes, _ := filepath.Glob("/proc/[0-9]*"); len(processes) > 1 {
			used = time.Now()
		}
	}
}
