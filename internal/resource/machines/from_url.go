package machines

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/images"
)

// CreateMachineFromUrl creates a machine from the image at a URL, which it imports if necessary.
func (s Service) CreateMachineFromUrl(
	ctx context.Context, req *argonv1.CreateMachineFromUrlRequest,
	stream resource.Sender[argonv1.CreateMachineFromUrlResponse],
) error {
	m := req.GetMachine()
	if err := resource.CheckName("machine", m.GetName()); err != nil {
		return err
	}
	if m.GetImage() != "" {
		return resource.Invalidf("machine %s: image and url are mutually exclusive", m.GetName())
	}
	meta, imported, err := images.Service{Env: s.Env}.EnsureURL(ctx, req.GetUrl(), func(p *argonv1.ImportImageResponse) error {
		if p.GetImage() != nil {
			return nil // reported below
		}
		return stream.Send(&argonv1.CreateMachineFromUrlResponse{
			Phase: p.GetPhase(), DoneBytes: p.GetDoneBytes(), TotalBytes: p.GetTotalBytes(),
		})
	})
	if err != nil {
		return err
	}
	m.Image = meta.GetName()
	if err := stream.Send(&argonv1.CreateMachineFromUrlResponse{Image: m.GetImage(), Imported: imported}); err != nil {
		return err
	}
	res, err := s.CreateMachine(resource.Pin(ctx, catalog.KindImage, meta), m)
	if err != nil {
		return err
	}
	return stream.Send(&argonv1.CreateMachineFromUrlResponse{Result: res})
}
