package images

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"math/rand/v2"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// Sources returns the IDs of the live servers from which Copy may read an image. They are confined servers, which could
// send it very slowly, only if no other server has it.
func Sources(st *catalog.State, i *catalogv1.Image) []string {
	byConfined := map[bool][]string{}
	for _, c := range i.GetCopies() {
		if id := c.GetServerId(); c.GetReady() && placement.Alive(st, id) {
			confined := record.Confined(st.Servers.Get(id))
			byConfined[confined] = append(byConfined[confined], id)
		}
	}
	if trusted := byConfined[false]; len(trusted) > 0 {
		return trusted
	}
	return byConfined[true]
}

// Copy reads an image from a random one of its Sources, so that a retry can avoid a corrupt copy.
// It verifies the checksum only after it has written all data.
func Copy(ctx context.Context, env *resource.Env, i *catalogv1.Image, to io.Writer) error {
	copies := Sources(env.View.State(), i)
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
	err := readCopy(ctx, env, copies[rand.N(len(copies))], i.GetMeta().GetId(), write)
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
