package compose

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/dustin/go-humanize"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/sandbox"
	"github.com/argon-cluster/argon/internal/resource"
)

// A Compose file can include any path, and its variables can expand exponentially. A server therefore
// converts an uploaded project in a helper process that sees only the upload and has limited resources.

// HelperCommand is the argument with which this executable must call [RunHelper].
const HelperCommand = "compose-helper"

const (
	maxUploadFiles = 1000
	maxUploadDepth = 16
	// maxResponseBytes leaves space for the plan, which a client sends back together with the documents.
	maxResponseBytes = 3 << 20
	helperTimeout    = 20 * time.Second
	helperMemory     = 1 << 30
	// nobody is the user and group of the helper process.
	nobody = 65534
	// exitInvalid is the helper's exit status if its output is an error message about the project.
	exitInvalid = 3
)

// Uploads converts projects on behalf of untrusted clients. It is safe for concurrent use.
type Uploads struct{ helpers *semaphore.Weighted }

// NewUploads returns an Uploads that runs one helper process at a time.
func NewUploads() Uploads { return Uploads{semaphore.NewWeighted(1)} }

// ConvertCompose is like the function [Convert], but can read only the files in the request. It requires root.
func (u Uploads) ConvertCompose(ctx context.Context, req *argonv1.ConvertComposeRequest) (*argonv1.ConvertComposeResponse, error) {
	if os.Geteuid() != 0 {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "convert Compose project: the server does not run as root")
	}
	if err := checkUpload(req); err != nil {
		return nil, err
	}
	if err := u.helpers.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer u.helpers.Release(1)
	input, err := proto.Marshal(req)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, helperTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "/proc/self/exe", HelperCommand)
	cmd.Stdin, cmd.Env = bytes.NewReader(input), []string{"HOME=/home", "GOMAXPROCS=1"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS | unix.CLONE_NEWNET}
	output, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == exitInvalid {
		return nil, resource.Invalidf("%s", output)
	} else if ok {
		cause, _, _ := strings.Cut(string(exit.Stderr), "\n")
		return nil, resource.Invalidf("convert Compose project within %v and %s of memory: %.200s",
			helperTimeout, humanize.IBytes(helperMemory), cmp.Or(cause, exit.String()))
	} else if err != nil {
		return nil, fmt.Errorf("start the Compose helper: %w", err)
	}
	res := &argonv1.ConvertComposeResponse{}
	return res, proto.Unmarshal(output, res)
}

func checkUpload(req *argonv1.ConvertComposeRequest) error {
	if n := len(req.GetFiles()); n == 0 || n > maxUploadFiles {
		return resource.Invalidf("invalid number of files %d (want 1 to %d)", n, maxUploadFiles)
	}
	for _, f := range req.GetFiles() {
		if !filepath.IsLocal(f.GetName()) || strings.Count(f.GetName(), "/") > maxUploadDepth {
			return resource.Invalidf("invalid file name %.100q (want a path inside the project, at most %d levels deep)",
				f.GetName(), maxUploadDepth)
		}
	}
	return nil
}

// RunHelper confines the calling process, converts the request from in, and writes the response or
// an error message to out. It returns the exit status. The process must have its own mount namespace.
func RunHelper(ctx context.Context, in io.Reader, out io.Writer) int {
	output, err := convertConfined(ctx, in)
	status := 0
	if err != nil {
		output, status = fmt.Appendf(nil, "%.4000s", strings.ToValidUTF8(err.Error(), "?")), exitInvalid
	}
	if _, err := out.Write(output); err != nil {
		return 1
	}
	return status
}

func convertConfined(ctx context.Context, in io.Reader) ([]byte, error) {
	if err := confine(); err != nil {
		return nil, fmt.Errorf("confine the Compose helper: %w", err)
	}
	req := &argonv1.ConvertComposeRequest{}
	input, err := io.ReadAll(in)
	if err != nil {
		return nil, err
	}
	if err := proto.Unmarshal(input, req); err != nil {
		return nil, err
	}
	options, err := unpack(req)
	if err != nil {
		return nil, err
	}
	res, err := Convert(ctx, options)
	if err != nil {
		return nil, err
	}
	if proto.Size(res) > maxResponseBytes {
		return nil, fmt.Errorf("the converted project is larger than %s", humanize.IBytes(maxResponseBytes))
	}
	return proto.Marshal(res)
}

// confine moves the process into an empty tmpfs, limits its memory, and drops its privileges.
func confine() error {
	own, _ := os.Readlink("/proc/self/ns/mnt")
	if parent, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/mnt", os.Getppid())); own == parent {
		return errors.New("the process was not started in a new mount namespace")
	}
	for _, step := range []func() error{
		func() error { return sandbox.LimitMemory(helperMemory) },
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

// unpack writes an upload to the helper's file system, and returns the options that load it.
func unpack(req *argonv1.ConvertComposeRequest) (Options, error) {
	// Without a directory name, "-" yields an empty default project name, which the loader rejects.
	o := Options{
		Dir: filepath.Join("/upload", cmp.Or(req.GetDirectory(), "-")), Name: req.GetName(),
		Environment: req.GetEnvironment(), Profiles: req.GetProfiles(), ExternalShares: req.GetExternalShares(),
	}
	if err := os.MkdirAll(o.Dir, 0o700); err != nil {
		return o, err
	}
	if err := os.Chdir(o.Dir); err != nil {
		return o, err
	}
	for _, f := range req.GetFiles() {
		mode := fs.FileMode(0o644)
		if bytes.HasPrefix(f.GetContent(), []byte("#!")) { // Browsers do not report permissions.
			mode = 0o755
		}
		if err := os.MkdirAll(filepath.Dir(f.GetName()), 0o700); err != nil {
			return o, err
		}
		if err := os.WriteFile(f.GetName(), f.GetContent(), mode); err != nil {
			return o, err
		}
	}
	names := req.GetComposeFiles()
	if len(names) == 0 {
		if names = DefaultFiles("."); len(names) == 0 {
			return o, errors.New("the project has no compose.yaml or docker-compose.yaml")
		}
	}
	for _, name := range names {
		content, err := os.ReadFile(name)
		if err != nil {
			return o, err
		}
		o.Files = append(o.Files, &argonv1.ManifestFile{Name: name, Content: content})
	}
	return o, nil
}
