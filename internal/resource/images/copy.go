package images

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// Copy reads an image from a random server that has it, so that a retry can avoid a corrupt copy.
// It verifies the checksum only after it has written all data.
func Copy(ctx context.Context, env *resource.Env, i *catalogv1.Image, to io.Writer) error {
	copies := slices.DeleteFunc(slices.Clone(i.GetCopies()), func(c *argonv1.ImageCopy) bool {
		return !c.GetReady() || !placement.Alive(env.View.State(), c.GetServerId())
	})
	if len(copies) == 0 {
		return resource.Errorf(resource.ReasonServerDown, "no live server has a copy")
	}
	sum, next := sha256.New(), int64(0)
	write := func(off int64, data []byte) error {
		if off < next || off > int64(i.GetSizeBytes())-int64(len(data)) {
			return fmt.Errorf("received data at the invalid offset %d", off)
		}
		hole := io.LimitReader(zeros{}, off-next)
		n, err := io.Copy(io.MultiWriter(to, sum), io.MultiReader(hole, bytes.NewReader(data)))
		next += n
		return err
	}
	err := readCopy(ctx, env, copies[rand.N(len(copies))].GetServerId(), i.GetMeta().GetId(), write)
	if err == nil {
		err = write(int64(i.GetSizeBytes()), nil)
	}
	if err == nil && hex.EncodeToString(sum.Sum(nil)) != i.GetSha256() {
		return image.ErrChecksum
	}
	return err
}

func readCopy(ctx context.Context, env *resource.Env, serverID, id string, write func(off int64, data []byte) error) error {
	if serverID == env.ServerID {
		return env.Images.Send(ctx, id, write)
	}
	there, err := env.Peers.Peer(serverID)
	if err != nil {
		return err
	}
	return peer.ReadImage(ctx, there, id, write)
}

// zeros is an endless stream of zero bytes.
type zeros struct{}

func (zeros) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}
