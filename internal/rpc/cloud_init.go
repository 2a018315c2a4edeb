package rpc

import (
	"cmp"
	"context"

	"connectrpc.com/connect"
	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/bootdisk"
	"github.com/argon-cluster/argon/internal/image/seed"
)

// SetCloudInit answers once it is recorded; the machine gets it when it starts
// next, and cloud-init takes it for that of a new machine.
func (s machineService) SetCloudInit(ctx context.Context, req *connect.Request[argonv1.SetCloudInitRequest]) (*connect.Response[argonv1.SetCloudInitResponse], error) {
	name := req.Msg.GetName()
	if err := checkFirstBoot(name, req.Msg.GetCloudInit()); err != nil {
		return nil, err
	}
	view, err := s.want(ctx, req.Msg, func(_ *catalog.State, m *argonv1.Machine) (err error) {
		if m.GetSpec().GetContainer() != nil {
			return failure(reasonUnsuitable, "%s runs a program, and no cloud-init", resource{"machine", name})
		}
		m.Spec.CloudInit, err = nextFirstBoot(m.GetSpec().GetCloudInit(), req.Msg.GetCloudInit())
		return err
	})
	return answer(&argonv1.SetCloudInitResponse{Machine: view}, err)
}

// nextFirstBoot is a machine's first boot after a change. The same as before is
// no change: cloud-init need not begin anew.
func nextFirstBoot(old, next *argonv1.CloudInit) (*argonv1.CloudInit, error) {
	if next == nil {
		return nil, nil
	}
	next = proto.CloneOf(next)
	// What the catalog keeps apart is for the catalog to say.
	next.Revision, next.ContentId = old.GetRevision(), ""
	was, err := catalog.Apart(old)
	if err != nil {
		return nil, err
	}
	is, err := catalog.Apart(next)
	if err != nil {
		return nil, err
	}
	if old != nil && proto.Equal(was, is) {
		return old, nil
	}
	next.Revision++
	if is.GetContentId() != "" {
		next.ContentId = old.GetContentId() // which it takes the place of
	}
	return next, nil
}

func checkFirstBoot(machine string, b *argonv1.CloudInit) error {
	if err := seed.Check(b); err != nil {
		return invalid("machine %s: %w", machine, err)
	}
	return nil
}

// withoutSecrets is a machine as it is shown: without what is nobody's business,
// or long.
func withoutSecrets(m *argonv1.Machine) *argonv1.Machine {
	if m.GetSpec().GetCloudInit() == nil {
		return m
	}
	m = proto.CloneOf(m)
	b := m.GetSpec().GetCloudInit()
	b.PasswordHash, b.UserData, b.NetworkConfig, b.ContentId = "", nil, nil, ""
	return m
}

// takeHints gives a new machine what the image's own machine had, as far as the
// caller says nothing and it can be had here, and the network that is usual.
func (p *Parts) takeHints(ctx context.Context, req *argonv1.CreateMachineRequest) error {
	st, err := p.fresh(ctx)
	if err != nil {
		return err
	}
	i, _ := byName(&st.Images, req.GetImage())
	if len(req.GetSpec().GetNetworks()) == 0 {
		specOf(req).Networks = usualInterfaces(st, int(min(i.GetHints().GetNetworks(), maxNetworks)))
	}
	applyHints(req, i.GetHints())
	if i.GetSourceFormat() != string(image.AppDisk) {
		return nil
	}
	switch s := req.GetSpec(); {
	case s.GetMemoryBytes() > 0 && s.GetMemoryBytes() < bootdisk.LeastMemory:
		return invalid("machine %s: %s of memory: its program has a kernel of its own, and both need %s", req.GetName(), humanize.IBytes(s.GetMemoryBytes()), humanize.IBytes(bootdisk.LeastMemory))
	case s.GetFirmware() == argonv1.Firmware_FIRMWARE_UEFI:
		return invalid("machine %s: image %s boots with a BIOS only", req.GetName(), req.GetImage())
	}
	return nil
}

func applyHints(req *argonv1.CreateMachineRequest, h *argonv1.MachineHints) {
	s := specOf(req)
	s.Cpus = cmp.Or(s.GetCpus(), min(h.GetCpus(), maxCPUs))
	if m := h.GetMemoryBytes() / mib * mib; s.GetMemoryBytes() == 0 && m >= minMemory && m <= maxMemory {
		s.MemoryBytes = m
	}
	s.Firmware = cmp.Or(s.GetFirmware(), h.GetFirmware())
}
