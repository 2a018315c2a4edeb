package machineops

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/imageops"
)

// CreateMachineFromUrl creates a machine from the image at a URL, which it imports if necessary.
func (s Machines) CreateMachineFromUrl(ctx context.Context, req *argonv1.CreateMachineFromUrlRequest, stream ops.Sender[argonv1.CreateMachineFromUrlResponse]) error {
	m := req.GetMachine()
	if err := ops.CheckName("machine", m.GetName()); err != nil {
		return err
	}
	if m.GetImage() != "" {
		return ops.Invalidf("machine %s: image and url are mutually exclusive", m.GetName())
	}
	meta, imported, err := imageops.Images{Parts: s.Parts}.EnsureURL(ctx, req.GetUrl(), func(p *argonv1.ImportImageResponse) error {
		if p.GetImage() != nil {
			return nil // reported below
		}
		return stream.Send(&argonv1.CreateMachineFromUrlResponse{Phase: p.GetPhase(), DoneBytes: p.GetDoneBytes(), TotalBytes: p.GetTotalBytes()})
	})
	if err != nil {
		return err
	}
	m.Image = meta.GetName()
	if err := stream.Send(&argonv1.CreateMachineFromUrlResponse{Image: m.GetImage(), Imported: imported}); err != nil {
		return err
	}
	res, err := s.CreateMachine(ops.Pin(ctx, catalog.KindImage, meta), m)
	if err != nil {
		return err
	}
	return stream.Send(&argonv1.CreateMachineFromUrlResponse{Result: res})
}
