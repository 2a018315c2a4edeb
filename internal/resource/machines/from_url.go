package machines

import (
	"cmp"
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
	if err := resource.CheckName("machine", m.GetMeta().GetName()); err != nil {
		return err
	}
	if m.GetSpec().GetImage() != "" {
		return resource.Invalidf("machine %s: image and url are mutually exclusive", m.GetMeta().GetName())
	}
	a := m.GetSpec().GetModel().GetArchitecture()
	meta, imported, err := images.Service{Env: s.Env}.EnsureURL(ctx, req.GetUrl(), a, func(p *argonv1.ImportImageResponse) error {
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
	m.Spec = cmp.Or(m.GetSpec(), &argonv1.MachineSpec{})
	m.Spec.Image = meta.GetName()
	if err := stream.Send(&argonv1.CreateMachineFromUrlResponse{Image: m.GetSpec().GetImage(), Imported: imported}); err != nil {
		return err
	}
	created, warnings, err := create(resource.Pin(ctx, catalog.KindImage, meta), s.Env, Kind(), m)
	if err != nil {
		return err
	}
	return stream.Send(&argonv1.CreateMachineFromUrlResponse{Machine: created, Warnings: warnings})
}
