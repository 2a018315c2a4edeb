package peer

import (
	"cmp"
	"context"
	"errors"
	"time"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
)

// imageStallTimeout is how long a server may take to send the next part of an image. A server whose disk hangs still
// answers pings, so the connection's own health check does not end the wait.
const imageStallTimeout = time.Minute

var errImageStalled = errors.New("the server stopped sending the image")

// ReadImage passes the nonzero parts of a server's copy of an image to write, with their offsets in bytes. The caller
// must validate the offsets and the data.
func ReadImage(ctx context.Context, from Server, imageID string, write func(off int64, data []byte) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(imageStallTimeout, func() { cancel(errImageStalled) })
	defer stall.Stop()
	parts, err := from.FetchImage(ctx, &peerv1.FetchImageRequest{Id: imageID})
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	defer parts.Close()
	for parts.Receive() {
		stall.Stop()
		if err := write(int64(parts.Msg().GetOffset()), parts.Msg().GetData()); err != nil {
			return err
		}
		stall.Reset(imageStallTimeout)
	}
	return cmp.Or(context.Cause(ctx), parts.Err())
}
