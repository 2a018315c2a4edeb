package machines

import (
	"context"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image/seed"
	"github.com/argon-cluster/argon/internal/resource"
)

// SetCloudInit records a machine's cloud-init configuration. It takes effect at the next start,
// when cloud-init treats the machine as a new instance.
func (s Service) SetCloudInit(ctx context.Context, req *argonv1.SetCloudInitRequest) (*argonv1.SetCloudInitResponse, error) {
	name := req.GetName()
	if err := checkCloudInit(name, req.GetCloudInit()); err != nil {
		return nil, err
	}
	view, err := s.updateMachine(ctx, req, func(_ *catalog.State, m *catalogv1.Machine) (err error) {
		if m.GetSpec().GetContainer() != nil {
			return resource.Errorf(resource.ReasonUnsuitable, "%s is a container and does not support cloud-init",
				resource.Object{Kind: "machine", Name: name})
		}
		m.Spec.CloudInit, err = nextCloudInit(m.GetSpec().GetCloudInit(), req.GetCloudInit())
		return err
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
	return next, nil
}

func checkCloudInit(machine string, b *argonv1.CloudInit) error {
	if err := seed.Check(b); err != nil {
		return resource.Invalidf("machine %s: %w", machine, err)
	}
	return nil
}
