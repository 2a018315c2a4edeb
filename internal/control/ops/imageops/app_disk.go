package imageops

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/image"
)

// This file supports building boot disks from app images that are stored in the cluster.

// openApp opens the local copy of an app image. If this server has no copy, openApp instead returns
// the ID of a live server that has one.
func openApp(p *ops.Parts, st *catalog.State, name string) (file *os.File, at string, err error) {
	i, ok := ops.ByName(&st.Images, name)
	switch {
	case !ok:
		return nil, "", ops.NotFound("image", name)
	case i.GetSourceFormat() != string(image.App):
		return nil, "", ops.Errorf(ops.ReasonUnsuitable, "%s is a disk image, not an app image", ops.Resource{Kind: "image", Name: name}).
			Suggest(ops.Remedy(ops.ActionCreate, "machine", ""))
	}
	file, err = p.Images.Open(i.GetMeta().GetId())
	if !errors.Is(err, fs.ErrNotExist) {
		return file, "", err
	}
	has := slices.IndexFunc(i.GetCopies(), func(c *argonv1.ImageCopy) bool {
		return c.GetReady() && c.GetServerId() != p.ServerID && placement.Alive(st, c.GetServerId())
	})
	if has < 0 {
		return nil, "", ops.Errorf(ops.ReasonServerDown, "no live server has a copy of %s", ops.Resource{Kind: "image", Name: name})
	}
	return nil, i.GetCopies()[has].GetServerId(), nil
}

// forwardImport forwards the import described by header to another server.
func forwardImport(ctx context.Context, p *ops.Parts, stream importStream, header *argonv1.ImportImageRequest_Header, serverID string) error {
	if ops.IsForwarded(ctx) {
		return ops.Errorf(ops.ReasonUnavailable, "%s has just moved to another server: try again", ops.Resource{Kind: "image", Name: strings.TrimPrefix(header.GetUrl(), image.ClusterScheme)})
	}
	there, err := p.Peers.Images(serverID)
	if err != nil {
		return err
	}
	return ops.ProxyStream(ctx, stream, &argonv1.ImportImageRequest{Part: &argonv1.ImportImageRequest_Header_{Header: header}}, there.ImportImage)
}
