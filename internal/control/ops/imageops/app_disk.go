package imageops

import (
	"context"
	"errors"
	"io"
	"io/fs"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/image"
)

// This file supports building boot disks from app images that are stored in the cluster.

// openApp opens an app image. If this server has no copy, openApp downloads a temporary one. Forwarding the
// import instead would run it with a server's rights, and without the caller's limits.
func openApp(ctx context.Context, p *ops.Parts, st *catalog.State, name string) (io.ReadCloser, error) {
	i, ok := ops.ByName(&st.Images, name)
	switch {
	case !ok:
		return nil, ops.NotFound("image", name)
	case i.GetSourceFormat() != string(image.App):
		return nil, ops.Errorf(ops.ReasonUnsuitable, "%s is a disk image, not an app image",
			ops.Resource{Kind: "image", Name: name}).
			Suggest(ops.Remedy(ops.ActionCreate, "machine", ""))
	}
	file, err := p.Images.Open(i.GetMeta().GetId())
	if !errors.Is(err, fs.ErrNotExist) {
		return file, err
	}
	spool, err := p.Images.Spool()
	if err != nil {
		return nil, err
	}
	if err = Copy(ctx, p, i, spool); err == nil {
		_, err = spool.Seek(0, io.SeekStart)
	}
	if err != nil {
		_ = spool.Close()
		return nil, ops.PrefixError("read image "+name, err)
	}
	return spool, nil
}
