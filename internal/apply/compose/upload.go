package compose

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/sandbox"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/conversion"
)

// A Compose file can include any path, and its variables can expand exponentially. A server therefore
// converts an uploaded project in a helper process that sees only the upload and has limited resources.

// HelperCommand is the argument with which this executable must call [RunHelper].
const HelperCommand = "compose-helper"

const (
	maxUploadFiles = 1000
	maxUploadDepth = 16
)

// Uploads converts projects on behalf of untrusted clients. It is safe for concurrent use.
type Uploads struct{ Converter conversion.Runner }

// ConvertCompose is like the function [Convert], but can read only the files in the request. It requires root.
func (u Uploads) ConvertCompose(ctx context.Context, req *argonv1.ConvertComposeRequest) (*argonv1.ConvertComposeResponse, error) {
	if !sandbox.CanIsolate() {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "convert Compose project: the server does not run as root with CAP_SYS_ADMIN")
	}
	if err := checkUpload(req); err != nil {
		return nil, err
	}
	res := &argonv1.ConvertComposeResponse{}
	return res, u.Converter.Run(ctx, HelperCommand, "Compose project", req, res)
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

// RunHelper converts one project with [conversion.Serve], and returns the exit status.
func RunHelper(ctx context.Context, in io.Reader, out io.Writer) int {
	if !sandbox.CanIsolate() {
		return 1 // The upload would be written to the host's file system.
	}
	req := &argonv1.ConvertComposeRequest{}
	return conversion.Serve(in, out, req, func() (proto.Message, error) {
		options, err := unpack(req)
		if err != nil {
			return nil, err
		}
		return Convert(ctx, options)
	})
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
