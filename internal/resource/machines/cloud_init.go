package machines

import (
	"cmp"
	"context"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/bootdisk"
	"github.com/argon-cluster/argon/internal/image/seed"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
)

// SetCloudInit records a machine's cloud-init configuration. It takes effect at the next start,
// when cloud-init treats the machine as a new instance.
func (s Service) SetCloudInit(ctx context.Context, req *argonv1.SetCloudInitRequest) (*argonv1.SetCloudInitResponse, error) {
	name := req.GetName()
	if err := checkCloudInit(name, req.GetCloudInit()); err != nil {
		return nil, err
	}
	view, err := s.updateMachine(ctx, req, func(_ *catalog.State, m *argonv1.Machine) (err error) {
		if m.GetSpec().GetContainer() != nil {
			return resource.Errorf(resource.ReasonUnsuitable, "%s is a container and does not support cloud-init",
				resource.Object{Kind: "machine", Name: name})
		}
		m.Spec.CloudInit, err = nextCloudInit(m.GetSpec().GetCloudInit(), req.GetCloudInit())
		return cmp.Or(err, checkPlatform(m, false))
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetCloudInitResponse{Machine: view}, nil
}

// nextCloudInit returns a machine's cloud-init configuration after an update. An unchanged
// configuration keeps its revision, so that cloud-init does not run again.
func nextCloudInit(old, next *argonv1.CloudInit) (*argonv1.CloudInit, error) {
	if next == nil {
		return nil, nil
	}
	next = proto.CloneOf(next)
	// Ignore the revision and content ID that the caller sent. The content ID is set only when the
	// catalog stores the cloud-init data outside the machine's record, and only the catalog decides
	// when to do that.
	next.Revision, next.ContentId = old.GetRevision(), ""
	was, err := catalog.StripCloudInit(old)
	if err != nil {
		return nil, err
	}
	is, err := catalog.StripCloudInit(next)
	if err != nil {
		return nil, err
	}
	if old != nil && proto.Equal(was, is) {
		return old, nil
	}
	next.Revision++
	if is.GetContentId() != "" {
		next.ContentId = old.GetContentId() // the content that is being replaced
	}
	return next, nil
}

func checkCloudInit(machine string, b *argonv1.CloudInit) error {
	if err := seed.Check(b); err != nil {
		return resource.Invalidf("machine %s: %w", machine, err)
	}
	return nil
}

// applyImageDefaults sets each unset field of the request to the value that the image recommends
// (argonv1.MachineHints). The values are kept within the supported limits. It also adds the default
// network.
func applyImageDefaults(ctx context.Context, env *resource.Env, req *argonv1.CreateMachineRequest) error {
	st, err := env.CurrentState(ctx)
	if err != nil {
		return err
	}
	i, _ := resource.ByName(&st.Images, req.GetImage())
	if len(req.GetSpec().GetNetworks()) == 0 {
		specOf(req).Networks = networks.DefaultInterfaces(st, int(min(i.GetHints().GetNetworks(), networks.MaxNetworks)))
	}
	applyHints(req, i.GetHints())
	setDefaultArchitecture(st, req.GetSpec(), i)
	if i.GetSourceFormat() != string(image.AppDisk) {
		return nil
	}
	switch s := req.GetSpec(); {
	case s.GetMemoryBytes() > 0 && s.GetMemoryBytes() < bootdisk.MinMemory:
		return resource.Invalidf("machine %s: %s of memory is too little: the app and its kernel need at least %s",
			req.GetName(), humanize.IBytes(s.GetMemoryBytes()), humanize.IBytes(bootdisk.MinMemory))
	case s.GetFirmware() == argonv1.Firmware_FIRMWARE_UEFI:
		return resource.Invalidf("machine %s: image %s boots only with BIOS firmware", req.GetName(), req.GetImage())
	}
	return nil
}

func applyHints(req *argonv1.CreateMachineRequest, h *argonv1.MachineHints) {
	s := specOf(req)
	s.Cpus = cmp.Or(s.GetCpus(), min(h.GetCpus(), MaxCPUs))
	if m := h.GetMemoryBytes() / resource.MiB * resource.MiB; s.GetMemoryBytes() == 0 && m >= minMemory && m <= MaxMemory {
		s.MemoryBytes = m
	}
	s.Firmware = cmp.Or(s.GetFirmware(), h.GetFirmware())
}
