package images

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// xenBootTimeout bounds the inspection of an image, which normally takes about a second.
const xenBootTimeout = 20 * time.Second

// CheckXenBoot inspects this server's copy of an image. The error matches fs.ErrNotExist if there is
// no such copy.
func (s Service) CheckXenBoot(ctx context.Context, req *peerv1.CheckXenBootRequest) (*peerv1.CheckXenBootResponse, error) {
	file, err := s.Env.Images.Open(req.GetId())
	if err != nil {
		return nil, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	return s.Env.BootChecker.InspectForXen(ctx, io.NewSectionReader(file, 0, info.Size()))
}

// InspectForXen runs CheckXenBoot on a server that has a copy of the image. It never asks a confined
// server, which could otherwise block the creation of machines that are not assigned to it.
func InspectForXen(ctx context.Context, env *resource.Env, st *catalog.State, i *catalogv1.Image) (*peerv1.CheckXenBootResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, xenBootTimeout)
	defer cancel()
	req := &peerv1.CheckXenBootRequest{Id: i.GetMeta().GetId()}
	if res, err := (Service{Env: env}).CheckXenBoot(ctx, req); !errors.Is(err, fs.ErrNotExist) {
		return res, err
	}
	at := slices.IndexFunc(i.GetCopies(), func(c *argonv1.ImageCopy) bool {
		id := c.GetServerId()
		return c.GetReady() && id != env.ServerID && placement.Alive(st, id) && !record.Confined(st.Servers.Get(id))
	})
	if at < 0 {
		return nil, fmt.Errorf("no live server with the vote role has a copy of image %s", i.GetMeta().GetName())
	}
	peer, err := env.Peers.Peer(i.GetCopies()[at].GetServerId())
	if err != nil {
		return nil, err
	}
	return peer.CheckXenBoot(ctx, req)
}
