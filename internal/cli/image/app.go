package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

// This file resolves and imports the images that apps run.

// FileSource rewrites a relative file path so that it cannot be mistaken for an image name.
func FileSource(path string) string {
	if filepath.IsAbs(path) || strings.Contains(path, "://") {
		return path
	}
	return "." + string(filepath.Separator) + filepath.Clean(path)
}

// AppSource describes the image that a workload runs.
type AppSource struct {
	// Source is an image name, a local file, an https URL or a registry reference.
	Source string
	// Format is image.App for apps, or image.AppDisk or image.RootDisk for machines.
	Format image.Format
	Pull   argonv1.PullPolicy
	// Workload is the name of the app or machine. An image from a file is named after it.
	Workload string
}

// Resolve returns the name of the cluster's image for the source, and imports the image first if
// necessary. The second result repeats the name if the image was imported, and is empty otherwise.
func (a AppSource) Resolve(ctx context.Context, sess *session.Session, c *client.Client) (name, imported string, err error) {
	header := &argonv1.ImportImageRequest_Header{Format: string(a.Format), Name: a.Workload, Automatic: true}
	data, err := OpenApp(sess, a.Source, header)
	if err != nil {
		return "", "", fmt.Errorf("app: %w", err)
	}
	defer data.Close()
	if strings.HasPrefix(header.GetUrl(), image.RegistryScheme) {
		return a.resolveReference(ctx, sess, c)
	}
	if header.GetUrl() != "" {
		header.Name = fetch.ImageName(header.GetSource())
	}
	name, err = importNamed(ctx, sess, c, header, data)
	return name, name, err
}

// resolveReference resolves an image name or a registry reference.
func (a AppSource) resolveReference(ctx context.Context, sess *session.Session, c *client.Client) (name, imported string, err error) {
	res, err := pull(ctx, sess, c, &argonv1.PullImageRequest{Reference: a.Source, Pull: a.Pull})
	if err != nil {
		return "", "", err
	}
	name = res.GetImage().GetMeta().GetName()
	if res.GetImported() {
		imported = name
	}
	if a.Format == image.App || res.GetImage().GetStatus().GetSourceFormat() == string(a.Format) {
		return name, imported, nil
	}
	// A machine's disk is built once from each container image.
	if disk, err := WithDigest(ctx, c, a.Format, "sha256:"+res.GetImage().GetStatus().GetSha256()); disk != "" || err != nil {
		return disk, "", err
	}
	a.Source = image.ClusterScheme + name
	return a.Resolve(ctx, sess, c)
}

// WithDigest returns the name of an image with the given format and source digest, or "".
func WithDigest(ctx context.Context, c *client.Client, format image.Format, digest string) (string, error) {
	list, err := client.List[*argonv1.Image](ctx, c, "", nil)
	for _, i := range list {
		if i.GetStatus().GetSourceDigest() == digest && i.GetStatus().GetSourceFormat() == string(format) && !i.GetMeta().GetDeleting() {
			return i.GetMeta().GetName(), nil
		}
	}
	return "", err
}

// RemoveUnused removes an image that was imported for an app whose creation then failed. It does
// nothing if name is empty.
func RemoveUnused(ctx context.Context, sess *session.Session, c *client.Client, name string) {
	if name == "" {
		return
	}
	_, err := c.Resources.DeleteResource(ctx, &argonv1.DeleteResourceRequest{Kind: "image", Name: name})
	if err == nil { // An error means that the image is in use.
		fmt.Fprintf(sess.Err, "unused image %s removed\n", name)
	}
}

// OpenApp opens the source of an app image and fills in the header's source fields.
func OpenApp(sess *session.Session, source string, header *argonv1.ImportImageRequest_Header) (io.ReadCloser, error) {
	nothing := io.NopCloser(strings.NewReader(""))
	if strings.HasPrefix(source, "https://") || strings.HasPrefix(source, image.ClusterScheme) {
		header.Url, header.Source = source, fetch.Redact(source)
		return nothing, nil
	}
	isPath := strings.HasPrefix(source, "./") || strings.HasPrefix(source, "../") || filepath.IsAbs(source)
	about, err := os.Stat(source)
	switch {
	case err == nil && about.IsDir() && image.IsLocalFile(source):
		return nil, fmt.Errorf("%s is a directory: create a tarball of it, for example with `tar -C %s -czf files.tar.gz .`",
			source, source)
	case err == nil && image.IsLocalFile(source):
		data, err := transfer.OpenSource(sess, source)
		if err != nil {
			return nil, err
		}
		header.Source, header.SizeBytes = data.Name, data.Size
		return data, nil
	case isPath && errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("file %s does not exist", source)
	case isPath:
		return nil, err
	}
	if strings.Contains(source, "://") {
		return nil, fmt.Errorf("%s: give an https URL, a file, or an image reference without a scheme", fetch.Redact(source))
	}
	header.Url, header.Source = image.RegistryScheme+source, fetch.Redact(image.RegistryScheme+source)
	return nothing, nil
}
