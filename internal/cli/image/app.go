package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/query"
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

// ResolveApp returns the name of the cluster's image for the given source, which is an image name,
// a local file or a registry reference. If the cluster has no such image, ResolveApp imports it
// first. The second result repeats the name if the image was imported, and is empty otherwise.
func ResolveApp(ctx context.Context, sess *session.Session, c *client.Client, source, app string) (name, imported string, err error) {
	return ImportApp(ctx, sess, c, image.App, source, app)
}

// ImportApp is like ResolveApp, but takes the image format: image.App for containers, or
// image.AppDisk for machines.
func ImportApp(ctx context.Context, sess *session.Session, c *client.Client, format image.Format, source, app string) (name, imported string, err error) {
	list, err := query.Collect(client.All(ctx, c.Images.ListImages, &argonv1.ListImagesRequest{}, (*argonv1.ListImagesResponse).GetImages))
	if err != nil {
		return "", "", err
	}
	name, source = findImage(list, format, source)
	if name != "" {
		return name, "", nil
	}
	header := &argonv1.ImportImageRequest_Header{Format: string(format), Name: app}
	data, err := OpenApp(sess, source, header)
	if err != nil {
		return "", "", fmt.Errorf("app: %w", err)
	}
	defer data.Close()
	if header.GetUrl() != "" {
		header.Name = fetch.ImageName(strings.TrimPrefix(header.GetSource(), image.RegistryScheme))
	}
	taken := func(i *argonv1.Image) bool { return i.GetMeta().GetName() == header.GetName() }
	for n, name := 2, header.GetName(); slices.ContainsFunc(list, taken); n++ {
		header.Name = fmt.Sprintf("%s-%d", name, n)
	}
	name, err = importNamed(ctx, sess, c, header, data)
	return name, name, err
}

// findImage looks up source among the cluster's images and returns the name of the matching image.
// If there is no match, the result "from" says where to import the image from. That is normally
// source itself. However, a machine's disk is built from the cluster's container image for that
// source, if such an image exists.
func findImage(list []*argonv1.Image, format image.Format, source string) (name, from string) {
	from = source
	for _, i := range list {
		name, has, pulled := i.GetMeta().GetName(), image.Format(i.GetSourceFormat()), i.GetSource() == image.RegistryScheme+source
		switch {
		case has == format && (name == source || pulled), name == source && format == image.App:
			return name, ""
		case name == source, pulled && has == image.App:
			from = image.ClusterScheme + name
		}
	}
	for _, i := range list {
		if from != source && i.GetSource() == from && i.GetSourceFormat() == string(format) {
			return i.GetMeta().GetName(), ""
		}
	}
	return "", from
}

// RemoveUnused removes an image that was imported for an app whose creation then failed. It does
// nothing if name is empty.
func RemoveUnused(ctx context.Context, sess *session.Session, c *client.Client, name string) {
	if name == "" {
		return
	}
	if _, err := client.Call(ctx, c.Images.RemoveImage, &argonv1.RemoveImageRequest{Name: name}); err == nil { // An error means that the image is in use.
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
	case err == nil && about.IsDir():
		return nil, fmt.Errorf("%s is a directory: create a tarball of it, for example with `tar -C %s -czf files.tar.gz .`", source, source)
	case err == nil && (isPath || isArchiveName(source)):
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

// isArchiveName reports whether a name has the extension of a tar archive. Other bare names, such
// as "nginx", refer to a registry image even if a local file has that name.
func isArchiveName(name string) bool {
	ext := filepath.Ext(name)
	return ext == ".tar" || ext == ".tgz" || filepath.Ext(strings.TrimSuffix(name, ext)) == ".tar"
}
