package machines

import (
	"context"
	"errors"
	"io"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/resource"
)

type displayStream = resource.Stream[argonv1.DisplayRequest, argonv1.DisplayResponse]

// Display connects the caller's viewer to a guest's display.
func (s Service) Display(ctx context.Context, stream displayStream) error {
	first, err := stream.Receive()
	if errors.Is(err, io.EOF) {
		return resource.Invalidf("the first message of the stream must name the machine")
	}
	if err != nil {
		return err
	}
	screen, err := openDisplay(ctx, s.Env, first.GetName())
	if err != nil {
		return err
	}
	return pipe(ctx, screen, first.GetData(), func() ([]byte, error) {
		m, err := stream.Receive()
		return m.GetData(), err
	}, func(data []byte) error {
		return stream.Send(&argonv1.DisplayResponse{Data: data})
	})
}

// openDisplay opens a machine's display on whichever server runs it.
func openDisplay(ctx context.Context, env *resource.Env, name string) (io.ReadWriteCloser, error) {
	m, here, err := findGuest(ctx, env, name)
	if err != nil {
		return nil, err
	}
	if here {
		screen, err := env.Guests.Display(ctx, m.GetMeta().GetId())
		if err != nil {
			return nil, env.GuestError(m, "screen", err)
		}
		return screen, nil
	}
	machines, err := env.Peers.Machines(m.GetAssignment().GetServerId())
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	there, err := machines.Display(resource.Pin(ctx, catalog.KindMachine, m.GetMeta()))
	if err == nil {
		err = there.Send(&argonv1.DisplayRequest{Name: name})
	}
	if err != nil && !errors.Is(err, io.EOF) {
		cancel()
		return nil, err
	}
	output := &resource.ChunkReader{Next: func() ([]byte, error) {
		res, err := there.Receive()
		return res.GetData(), err
	}}
	return &remoteDisplay{Reader: output, stream: there, cancel: cancel}, nil
}

// remoteDisplay is the display of a guest on another server.
type remoteDisplay struct {
	io.Reader
	stream peer.Stream[argonv1.DisplayRequest, argonv1.DisplayResponse]
	cancel context.CancelFunc
}

// Write implements io.Writer.
func (r *remoteDisplay) Write(p []byte) (int, error) {
	if err := r.stream.Send(&argonv1.DisplayRequest{Data: p}); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Close implements io.Closer.
func (r *remoteDisplay) Close() error {
	r.cancel()
	return nil
}

// screenshotChunkSize is the maximum number of screenshot bytes in one message.
const screenshotChunkSize = 256 << 10

// Screenshot streams a PNG of a guest's display.
func (s Service) Screenshot(ctx context.Context, req *argonv1.ScreenshotRequest, stream resource.Sender[argonv1.ScreenshotResponse]) error {
	m, here, err := findGuest(ctx, s.Env, req.GetName())
	if err != nil {
		return err
	}
	if !here {
		return s.Env.CallMachineServer(ctx, m, func(ctx context.Context, machines peer.Machines) error {
			there, err := machines.Screenshot(ctx, req)
			return resource.CopyResponses(there, err, stream.Send)
		})
	}
	picture, err := s.Env.Guests.Screenshot(ctx, m.GetMeta().GetId())
	if err != nil {
		return s.Env.GuestError(m, "screen", err)
	}
	for chunk := range slices.Chunk(picture, screenshotChunkSize) {
		if err := stream.Send(&argonv1.ScreenshotResponse{Data: chunk}); err != nil {
			return err
		}
	}
	return nil
}
