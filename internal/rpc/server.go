package rpc

import (
	"context"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
)

type serverService struct{ *API }

func (s serverService) ListServers(ctx context.Context, req *connect.Request[argonv1.ListServersRequest]) (*connect.Response[argonv1.ListServersResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := page(req.Msg, byNames(&st.Servers, req.Msg.GetNamePrefix()), func(s *argonv1.Server) bool {
		return req.Msg.GetZone() == "" || record.InZone(s, req.Msg.GetZone())
	})
	servers := views(st, list, serverView)
	scopeOf(ctx, st).redactServers(servers...)
	return answer(&argonv1.ListServersResponse{Servers: servers, NextPageToken: next}, err)
}

func (s serverService) GetServer(ctx context.Context, req *connect.Request[argonv1.GetServerRequest]) (*connect.Response[argonv1.GetServerResponse], error) {
	st, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	server, ok := byName(&st.Servers, req.Msg.GetName())
	if !ok {
		return nil, notFound("server", req.Msg.GetName())
	}
	view := serverView(st, server)
	scopeOf(ctx, st).redactServers(view)
	return answer(&argonv1.GetServerResponse{Server: view}, nil)
}

func (s serverService) RemoveServer(ctx context.Context, req *connect.Request[argonv1.RemoveServerRequest]) (*connect.Response[argonv1.RemoveServerResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	if req.Msg.GetForce() {
		if err := p.evict(ctx, req.Msg); err != nil {
			return nil, err
		}
	}
	err = p.change(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		return planServerRemoval(st, txn, req.Msg)
	})
	if err != nil {
		return nil, err
	}
	p.tell(ctx, argonv1.Severity_SEVERITY_WARNING, "server", "", req.Msg.GetName(), "server-removed", "removed from the cluster")
	return answer(&argonv1.RemoveServerResponse{}, nil)
}

func planServerRemoval(st *catalog.State, txn *catalog.Txn, req *argonv1.RemoveServerRequest) error {
	server, ok := byName(&st.Servers, req.GetName())
	if !ok {
		return notFound("server", req.GetName())
	}
	if err := unchanged("server", server.GetMeta(), req); err != nil {
		return err
	}
	if err := mayRemove(st, server, req.GetForce()); err != nil {
		return err
	}
	// It may go because others stay. Two removals at once meet at one record:
	// the oldest of those others, which both write, or one of them deletes.
	others := st.Clone()
	others.Servers.Delete(server.GetMeta().GetId())
	txn.Delete(server).Put(proto.CloneOf(oldest(others)))
	return nil
}

// mayRemove refuses to remove a server that something needs. force gives up
// what is on a server that is lost.
func mayRemove(st *catalog.State, s *argonv1.Server, force bool) error {
	id, name := s.GetMeta().GetId(), s.GetMeta().GetName()
	alive := placement.Alive(st, id)
	if st.Servers.Len() == 1 {
		return failure(reasonUnsuitable, "%s is the last one: a cluster has at least one", resource{"server", name})
	}
	if force && alive {
		return failure(reasonRunning, "%s is alive: stop `argon server` there before it is removed by force", resource{"server", name})
	}
	if force {
		return nil
	}
	var machines, volumes, replicas, local []string
	for _, m := range inOrder(st.MachinesOn(id)) {
		if m.GetAssignment().GetServerId() == id {
			machines = append(machines, m.GetMeta().GetName())
		}
	}
	for _, v := range inOrder(st.VolumesOn(id)) {
		switch {
		case v.GetRemoving():
		case alive && record.Home(v) == id:
			local = append(local, v.GetMeta().GetName())
		case onlyInSync(st, v, id):
			volumes = append(volumes, v.GetMeta().GetName())
		case slices.Contains(record.ReplicaServers(v), id):
			replicas = append(replicas, v.GetMeta().GetName())
		}
	}
	images := onlyCopies(st, id)
	switch {
	case len(local) > 0:
		return failure(reasonWouldLoseData, "%s: %s, and can't leave it: remove what is not needed, or stop `argon server` there and give up with --force what it has", resource{"server", name}, isLocal(local))
	case len(machines) > 0 && alive:
		return failure(reasonInUse, "%s runs %s: `argon server drain %s` moves them away", resource{"server", name}, some("machine", machines), name)
	case len(machines) > 0:
		return failure(reasonInUse, "%s runs %s: stop or remove them first", resource{"server", name}, some("machine", machines))
	case len(volumes) > 0 && alive:
		return failure(reasonWouldLoseData, "%s keeps the only replica in sync of %s: `argon server drain %s --evacuate` makes others first", resource{"server", name}, some("volume", volumes), name)
	case len(volumes) > 0:
		return failure(reasonWouldLoseData, "%s keeps the only replica in sync of %s: start it, or give its data up with --force", resource{"server", name}, some("volume", volumes))
	case len(replicas) > 0 && alive:
		return failure(reasonInUse, "%s keeps replicas of %s: `argon server drain %s --evacuate` moves them away", resource{"server", name}, some("volume", replicas), name)
	case len(images) > 0 && alive:
		return failure(reasonWouldLoseData, "%s keeps the only copy of %s: `argon server drain %s --evacuate` makes others first", resource{"server", name}, some("image", images), name)
	case len(images) > 0:
		return failure(reasonWouldLoseData, "%s keeps the only copy of %s: start it, or give them up with --force", resource{"server", name}, some("image", images))
	}
	return nil
}

// onlyInSync reports whether a server has the only replica in sync. Those of
// servers that were removed count for nothing, though the record may list them
// a moment longer.
func onlyInSync(st *catalog.State, v *argonv1.Volume, serverID string) bool {
	here, elsewhere := false, false
	for _, r := range v.GetReplicas() {
		switch {
		case !record.InSync(r):
		case r.GetServerId() == serverID:
			here = true
		case st.Servers.Get(r.GetServerId()) != nil:
			elsewhere = true
		}
	}
	return here && !elsewhere
}

// onlyCopies names the images of which a server has the only copy.
func onlyCopies(st *catalog.State, serverID string) []string {
	var names []string
	for _, i := range inOrder(st.ImagesOn(serverID)) {
		if onlyCopy(st, i, serverID) {
			names = append(names, i.GetMeta().GetName())
		}
	}
	return names
}

// onlyCopy tells of an image's copies what onlyInSync does of replicas.
func onlyCopy(st *catalog.State, i *argonv1.Image, serverID string) bool {
	here, elsewhere := false, false
	for _, c := range i.GetCopies() {
		switch {
		case !c.GetReady():
		case c.GetServerId() == serverID:
			here = true
		case st.Servers.Get(c.GetServerId()) != nil:
			elsewhere = true
		}
	}
	return here && !elsewhere && !i.GetRemoving()
}

// some lists a few names.
func some(kind string, names []string) string {
	const few = 3
	if len(names) > 1 {
		kind += "s"
	}
	if len(names) > few {
		names = append(names[:few:few], "...")
	}
	return kind + " " + strings.Join(names, ", ")
}

// state is the fresh catalog for calls that only read.
func (a *API) state(ctx context.Context) (*catalog.State, error) {
	p, err := a.parts()
	if err != nil {
		return nil, err
	}
	return p.fresh(ctx)
}
