package images

import (
	"context"
	"errors"
	"io"
	"io/fs"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file supports building boot disks from app images that are stored in the cluster.

// openApp opens an app image. If this server has no copy, openApp downloads a temporary one. Forwarding the
// import instead would run it with a server's rights, and without the caller's limits.
func openApp(ctx context.Context, env *resource.Env, st *catalog.State, name string) (io.ReadCloser, error) {
	i, ok := resource.ByName(&st.Images, name)
	switch {
	case !ok:
		return nil, resource.NotFound("image", name)
	case i.GetSourceFormat() != string(image.App):
		return nil, resource.Errorf(resource.ReasonUnsuitable, "%s is a disk image, not an app image",
			resource.Object{Kind: "image", Name: name}).
			Suggest(resource.Remedy(resource.ActionCreate, "machine", ""))
	}
	file, err := env.Images.Open(i.GetMeta().GetId())
	if !errors.Is(err, fs.ErrNotExist) {
		return file, err
	}
	spool, err := env.Images.Spool()
	if err != nil {
		return nil, err
	}
	if err = Copy(ctx, env, i, spool); err == nil {
		_, err = spool.Seek(0, io.SeekStart)
	}
	if err != nil {
		_ = spool.Close()
		return nil, resource.PrefixError("read image "+name, err)
	}
	return spool, nil
}
