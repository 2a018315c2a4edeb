// Package archive converts the files of a share in CephFS to and from an archive. A helper process mounts the share, so
// that a hung mount cannot block the daemon. The format belongs to package tartree.
package archive

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/sandbox"
	"github.com/argon-cluster/argon/internal/host/tartree"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/cephmount"
)

// HelperCommand is the hidden command of the argon binary that calls Serve.
const HelperCommand = "share-archive"

const (
	mountTimeout = 2 * time.Minute
	// maxMemory is enough for the names of about ten million files that have several hard links.
	maxMemory = 4 << 30
	// mountPoint is in a tmpfs in the helper's mount namespace.
	mountPoint = "/tmp/share"
)

// request is the first line of the helper's input. Without a snapshot, an archive to extract follows.
type request struct {
	Mount    share.Mount
	Snapshot string
}

// Save writes an archive of a share's snapshot.
func Save(ctx context.Context, m share.Mount, snapshot string, to io.Writer) error {
	return runHelper(ctx, request{m, snapshot}, to, func(io.Writer) error { return nil })
}

// Restore extracts the archive that produce writes into an empty share.
func Restore(ctx context.Context, m share.Mount, produce func(io.Writer) error) error {
	return runHelper(ctx, request{Mount: m}, nil, produce)
}

func runHelper(ctx context.Context, req request, output io.Writer, produce func(io.Writer) error) error {
	runtime.LockOSThread() // Pdeathsig fires when the starting thread exits.
	defer runtime.UnlockOSThread()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, "/proc/self/exe", HelperCommand)
	cmd.Stdout, cmd.Stderr = output, &stderr
	// The PID namespace ends ceph-fuse with the helper, and the mount namespace then releases the mount.
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWUTS, Unshareflags: unix.CLONE_NEWNS, Setpgid: true,
		Pdeathsig: unix.SIGKILL,
	}
	// The helper cannot exit while ceph-fuse holds one of its requests.
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) }
	input, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return fmt.Errorf("start the helper that mounts CephFS: %w", err)
	}
	if err = json.NewEncoder(input).Encode(req); err == nil {
		err = produce(input)
	}
	_ = input.Close()
	if failure := cmd.Wait(); failure != nil && (err == nil || errors.Is(err, unix.EPIPE)) {
		return fmt.Errorf("%s (%w)", strings.TrimSpace(stderr.String()), failure)
	}
	return err
}

// Serve is the main function of the helper process.
func Serve(ctx context.Context, stdin io.Reader, stdout io.Writer) error {
	if os.Getpid() != 1 {
		return errors.New("only a server may run this command")
	}
	var req request
	input, output := bufio.NewReader(stdin), bufio.NewWriterSize(stdout, 1<<20)
	line, err := input.ReadBytes('\n')
	if err := cmp.Or(err, json.Unmarshal(line, &req)); err != nil {
		return fmt.Errorf("read request: %w", err)
	}
	// ceph-fuse must lose the daemon's OOM protection too, but its threads would count against a limit.
	if err := sandbox.LimitMemory(unix.RLIM_INFINITY); err != nil {
		return err
	}
	mounted, err := mount(ctx, req.Mount)
	if err != nil {
		return err
	}
	defer mounted.Close()
	if err := sandbox.LimitMemory(maxMemory); err != nil {
		return err
	}
	if req.Snapshot == "" {
		return tartree.Extract(input, mountPoint, tartree.Exact)
	}
	// Ceph snapshots the parent of a subvolume's root, and appends the parent's inode number to the name.
	found, _ := filepath.Glob(mountPoint + "/.snap/_" + req.Snapshot + "_*")
	if len(found) != 1 {
		return fmt.Errorf("snapshot %s is not in the share's .snap directory", req.Snapshot)
	}
	return cmp.Or(tartree.WriteAligned(output, found[0]), output.Flush())
}

func mount(ctx context.Context, m share.Mount) (*cephmount.Mount, error) {
	if err := unix.Mount("proc", "/proc", "proc", 0, ""); err != nil {
		return nil, fmt.Errorf("prepare the mount namespace: %w", err)
	}
	if err := unix.Mount("tmpfs", filepath.Dir(mountPoint), "tmpfs", 0, "mode=700"); err != nil {
		return nil, fmt.Errorf("prepare the mount namespace: %w", err)
	}
	if err := os.Mkdir(mountPoint, 0o700); err != nil {
		return nil, err
	}
	network, err := os.Open("/proc/self/ns/net")
	if err != nil {
		return nil, err
	}
	defer network.Close()
	ctx, cancel := context.WithTimeout(ctx, mountTimeout)
	defer cancel()
	return cephmount.New(ctx, m, mountPoint, network, nil)
}
