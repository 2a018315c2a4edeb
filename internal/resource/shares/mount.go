package shares

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// A server's mount is held by an app with one instance on that server (docs/decisions/0090).

// holderMemory is the memory limit of that instance. Cached files count against the programs that use them.
const holderMemory = 64 * resource.MiB

// holderName returns the name of the app that holds a mount. Two mounts at one path conflict on it.
func holderName(server *argonv1.Server, at string) string {
	return fmt.Sprintf("mount-%.5x", sha256.Sum256([]byte(server.GetMeta().GetId()+path.Clean(at))))
}

// MountShare mounts a share on a server. It returns once the mount is recorded.
func (s Service) MountShare(ctx context.Context, req *argonv1.MountShareRequest) (*argonv1.MountShareResponse, error) {
	res := &argonv1.MountShareResponse{}
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		res.App, err = planMount(ctx, standard.Write{Env: s.Env, State: st, Txn: txn}, req)
		return err
	})
	if err != nil {
		return nil, err
	}
	return res, nil
}

func planMount(ctx context.Context, w standard.Write, req *argonv1.MountShareRequest) (holder string, err error) {
	st := w.State
	app, err := changeable(st, req.GetName())
	server, at := catalog.Named(&st.Servers, req.GetServer()), path.Clean(req.GetPath())
	switch {
	case err != nil:
		return "", err
	case server == nil:
		return "", resource.NotFound("server", req.GetServer())
	case !record.AcceptsMounts(server):
		return "", resource.Errorf(resource.ReasonUnsuitable,
			"server %s cannot mount a share, because it is drained or is a witness", req.GetServer())
	}
	if err := machines.CheckSharePath(resource.Object{Kind: "server", Name: req.GetServer()}, req.GetName(), at); err != nil {
		return "", err
	}
	use := &argonv1.ShareMount{Name: req.GetName(), Path: share.HeldDir, ReadOnly: req.GetReadOnly()}
	for other := range st.Apps.Values() {
		template := other.GetSpec().GetTemplate()
		switch taken := record.ServerMount(template); {
		case taken.GetServerId() != server.GetMeta().GetId():
		case st.Owns(other) && taken.GetPath() == at && proto.Equal(template.GetShares()[0], use) &&
			other.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING:
			return other.GetMeta().GetName(), nil
		case strings.HasPrefix(at+"/", taken.GetPath()+"/"), strings.HasPrefix(taken.GetPath(), at+"/"):
			return "", resource.Errorf(resource.ReasonInUse,
				"server %s already mounts share %s at %s: unmount it first",
				req.GetServer(), template.GetShares()[0].GetName(), taken.GetPath())
		}
	}
	holder = holderName(server, at)
	spec := &argonv1.AppSpec{Everywhere: true, Template: &argonv1.MachineSpec{
		MemoryBytes: holderMemory, Shares: []*argonv1.ShareMount{use},
		Networks: []*argonv1.NetworkInterface{{NetworkId: sharerecord.NetworkID(app.GetSpec().GetTemplate())}},
		Container: &argonv1.Container{
			ServerMount: &argonv1.ServerMount{ServerId: server.GetMeta().GetId(), Path: at}, WritableLayerBytes: layerBytes,
		},
	}}
	_, err = w.Create(ctx, apps.Rules(), &argonv1.App{Meta: &argonv1.Meta{Name: holder}, Spec: spec})
	if coded, ok := errors.AsType[*resource.Error](err); ok { // The user has not seen the app's name.
		subject := fmt.Sprintf("mount share %s on server %s:", req.GetName(), req.GetServer())
		return "", resource.WithMessage(coded, strings.Replace(coded.Error(), "app "+holder+":", subject, 1))
	}
	return holder, err
}

// UnmountShare removes a server's mount of a share. It returns once the mount is gone.
func (s Service) UnmountShare(ctx context.Context, req *argonv1.UnmountShareRequest) (*argonv1.UnmountShareResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	holder := catalog.Named(&st.Apps, holderName(catalog.Named(&st.Servers, req.GetServer()), req.GetPath()))
	if t := holder.GetSpec().GetTemplate(); record.ServerMount(t) == nil || t.GetShares()[0].GetName() != req.GetName() {
		return nil, resource.Errorf(resource.ReasonNotFound, "server %s does not mount share %s at %s",
			req.GetServer(), req.GetName(), req.GetPath())
	}
	ctx = resource.Pin(ctx, catalog.KindApp, holder.GetMeta())
	return &argonv1.UnmountShareResponse{}, standard.Delete(ctx, s.Env, apps.Rules(), holder.GetMeta().GetName())
}
