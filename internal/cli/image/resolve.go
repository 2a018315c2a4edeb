package image

import (
	"context"
	"fmt"
	"io"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

// This file handles `machine create --image` with a file or URL instead of an image name.

// isImageSource reports whether the value of --image is a file, a URL or a cloud image. Image names contain
// no slash.
func isImageSource(image string) bool { return strings.Contains(image, "/") || fetch.IsRemote(image) }

// Resolve returns the name of the image that --image refers to. If the value is a file, Resolve
// imports the file first. URLs are handled by MachineService.CreateMachineFromUrl.
func Resolve(ctx context.Context, sess *session.Session, c *client.Client, image string) (string, error) {
	if !isImageSource(image) {
		return image, nil
	}
	list, err := client.List[*argonv1.Image](ctx, c, "", nil)
	if err != nil {
		return "", err
	}
	name := fetch.ImageName(image)
	for _, i := range list {
		if i.GetMeta().GetName() == name {
			return "", fmt.Errorf("machine create: image %s already exists, imported from %s: %s",
				name, i.GetStatus().GetSource(), ConflictHint(name))
		}
	}
	header := &argonv1.ImportImageRequest_Header{Name: name}
	data, err := openAny(ctx, sess, c, transfer.Disk{Paths: []string{image}}, header)
	if err != nil {
		return "", fmt.Errorf("machine create: %w", err)
	}
	defer data.Close()
	return importNamed(ctx, sess, c, header, data)
}

// importNamed imports an image on behalf of another command, prints a notice, and returns the
// image's name.
func importNamed(
	ctx context.Context, sess *session.Session, c *client.Client, header *argonv1.ImportImageRequest_Header, data io.Reader,
) (string, error) {
	bar := &transfer.PhaseBar{Sess: sess}
	imported, err := Import(ctx, c, header, data, bar.Show)
	bar.Finish()
	if err != nil {
		return "", err
	}
	fmt.Fprintf(sess.Err, "image %s imported\n", imported.GetMeta().GetName())
	return imported.GetMeta().GetName(), nil
}

// ConflictHint returns the advice to print when the image name that was derived from an --image
// file or URL is already taken.
func ConflictHint(name string) string {
	return fmt.Sprintf("use it with --image %s, or import this one under another name with `argon image import`", name)
}
