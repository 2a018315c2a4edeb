package apply

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	imagecmd "github.com/argon-cluster/argon/internal/cli/image"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/image"
)

// archivePath returns the path of the local file that a step's container image comes from, or "".
func archivePath(i *argonv1.StepImage) string {
	switch {
	case i.GetFormat() == "" || !image.IsLocalFile(i.GetSource()):
		return ""
	case filepath.IsAbs(i.GetSource()):
		return i.GetSource()
	}
	return imagecmd.FileSource(filepath.Join(filepath.Dir(i.GetManifest()), i.GetSource()))
}

// manifestOf returns the file whose document names an image. It checks that the file contains the
// image's path, so that a server cannot ask for the upload of other local files.
func manifestOf(files []*argonv1.ManifestFile, i *argonv1.StepImage) (*argonv1.ManifestFile, error) {
	for _, f := range files {
		if f.GetName() == i.GetManifest() && bytes.Contains(f.GetContent(), []byte(i.GetSource())) {
			return f, nil
		}
	}
	return nil, fmt.Errorf("no document names the image archive %q", i.GetSource())
}

// archiveDigest returns the digest of a step's image archive, and records it in the step's file.
func archiveDigest(files []*argonv1.ManifestFile, i *argonv1.StepImage) (string, error) {
	f, err := manifestOf(files, i)
	if digest := f.GetArchiveDigests()[i.GetSource()]; err != nil || digest != "" {
		return digest, err
	}
	sum, err := transfer.FileSHA256(archivePath(i))
	if err != nil {
		return "", fmt.Errorf("read image archive: %w", err)
	}
	proto.Merge(f, &argonv1.ManifestFile{ArchiveDigests: map[string]string{i.GetSource(): "sha256:" + sum}})
	return "sha256:" + sum, nil
}

// planWithArchives calls PlanApply. If the documents name local image archives, it plans again with
// their digests, so that an archive that the cluster already has is not a change.
func planWithArchives(ctx context.Context, c *client.Client, req *argonv1.PlanApplyRequest) (*argonv1.PlanApplyResponse, error) {
	plan, err := c.Documents.PlanApply(ctx, req)
	hasArchives := false
	for _, s := range plan.GetSteps() {
		if archivePath(s.GetImage()) == "" {
			continue
		}
		if _, err := archiveDigest(req.GetFiles(), s.GetImage()); err != nil {
			return nil, fmt.Errorf("%s: %w", s.GetLocation(), err)
		}
		hasArchives = true
	}
	if !hasArchives {
		return plan, err
	}
	return c.Documents.PlanApply(ctx, req)
}

// prepareImages runs the steps for registry logins, and then imports all images, so that a failed
// import changes no workload. It returns the remaining steps, with the names of their images.
func prepareImages(
	ctx context.Context, sess *session.Session, c *client.Client, files []*argonv1.ManifestFile, steps []*argonv1.ApplyStep,
) (rest []*argonv1.ApplyStep, err error) {
	var logins []*argonv1.ApplyStep
	for _, s := range steps {
		if s.GetResource().GetKind() == catalog.KindRegistry {
			logins = append(logins, s)
		} else {
			rest = append(rest, s)
		}
	}
	if err := runSteps(ctx, sess, c, files, logins, map[string]uint32{}); err != nil {
		return nil, err
	}
	disks := map[string]string{} // image names by source
	for _, s := range rest {
		switch i := s.GetImage(); {
		case i == nil, i.GetName() != "" && (i.GetFormat() == "" || i.GetFormat() == string(image.App)):
		case i.GetFormat() != "":
			i.Name, err = importApp(ctx, sess, c, files, s)
		case disks[i.GetSource()] != "":
			i.Name = disks[i.GetSource()]
		default:
			i.Name, err = imagecmd.Resolve(ctx, sess, c, i.GetSource())
			disks[i.GetSource()] = i.GetName()
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s.GetLocation(), err)
		}
	}
	return rest, nil
}

// importApp imports the container image that a step needs, if necessary, and returns its name.
func importApp(
	ctx context.Context, sess *session.Session, c *client.Client, files []*argonv1.ManifestFile, s *argonv1.ApplyStep,
) (string, error) {
	i := s.GetImage()
	from := imagecmd.AppSource{
		Source: i.GetSource(), Format: image.Format(i.GetFormat()), Pull: i.GetPull(), Workload: s.GetResource().GetName(),
	}
	if path := archivePath(i); path != "" {
		digest, err := archiveDigest(files, i)
		if err != nil {
			return "", err
		}
		if name, err := imagecmd.WithDigest(ctx, c, from.Format, digest); name != "" || err != nil {
			return name, err // an earlier step has imported the archive
		}
		from.Source = path
	}
	name, _, err := from.Resolve(ctx, sess, c)
	return name, err
}
