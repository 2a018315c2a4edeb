package servers

import (
	"context"
	"io"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Service implements the operations on the servers of a cluster and their disks.
type Service struct {
	Env   *resource.Env
	Local resource.Local
}

// Host implements the server operations that work without a catalog: discovery, logs and
// diagnostics.
type Host struct {
	Local resource.Local
	// WriteMetrics writes this server's metrics in the Prometheus text format.
	WriteMetrics func(context.Context, io.Writer) error
}

func subject(name string) resource.Object {
	return resource.Object{Kind: catalog.KindServer, Name: name}
}

func (s Service) ListServers(ctx context.Context, req *argonv1.ListServersRequest) (*argonv1.ListServersResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(ctx, req, resource.ByNames(&st.Servers, req.GetNamePrefix()), func(s *argonv1.Server) bool {
		return req.GetZone() == "" || record.InZone(s, req.GetZone())
	})
	servers := resource.MapViews(st, list, apiview.Server)
	resource.CallerScope(ctx, st).RedactServers(servers...)
	if err != nil {
		return nil, err
	}
	return &argonv1.ListServersResponse{Servers: servers, NextPageToken: next}, nil
}

func (s Service) GetServer(ctx context.Context, req *argonv1.GetServerRequest) (*argonv1.GetServerResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	server, ok := resource.ByName(&st.Servers, req.GetName())
	if !ok {
		return nil, resource.NotFound("server", req.GetName())
	}
	view := apiview.Server(st, server)
	resource.CallerScope(ctx, st).RedactServers(view)
	return &argonv1.GetServerResponse{Server: view}, nil
}

func (s Service) RemoveServer(ctx context.Context, req *argonv1.RemoveServerRequest) (*argonv1.RemoveServerResponse, error) {
	if req.GetForce() {
		if err := evict(ctx, s.Env, req); err != nil {
			return nil, err
		}
	}
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		return PlanServerRemoval(st, txn, req)
	})
	if err != nil {
		return nil, err
	}
	s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_WARNING, "server", "", req.GetName(), "server-removed", "removed from the cluster")
	return &argonv1.RemoveServerResponse{}, nil
}

func PlanServerRemoval(st *catalog.State, txn *catalog.Txn, req *argonv1.RemoveServerRequest) error {
	server, ok := resource.ByName(&st.Servers, req.GetName())
	if !ok {
		return resource.NotFound("server", req.GetName())
	}
	if err := resource.CheckRevision("server", server.GetMeta(), req); err != nil {
		return err
	}
	if err := checkRemovable(st, server, req.GetForce()); err != nil {
		return err
	}
	// A removal is valid only if other servers remain, so two concurrent removals must conflict.
	txn.Delete(server).Serialize(st.Revision)
	if id := server.GetMeta().GetId(); !placement.Alive(st, id) {
		txn.WhileLost(id, server.GetMeta().GetRevision())
	}
	return nil
}

// checkRemovable returns an error if the server is still needed. With force, the workloads and data
// of a server that is down are abandoned.
func checkRemovable(st *catalog.State, s *argonv1.Server, force bool) error {
	id, name := s.GetMeta().GetId(), s.GetMeta().GetName()
	alive := placement.Alive(st, id)
	if st.Servers.Len() == 1 {
		return resource.Errorf(resource.ReasonUnsuitable, "%s is the last server in the cluster and cannot be removed", subject(name))
	}
	if force && alive {
		return resource.Errorf(resource.ReasonRunning,
			"%s is alive: stop the server process before removing the server by force", subject(name))
	}
	if force {
		return nil
	}
	if needed := driver.Deployed(st).Needs(id); len(needed) > 0 {
		return resource.Errorf(resource.ReasonInUse, "%s has %s, so the server cannot be removed",
			subject(name), strings.Join(needed, ", ")).
			Suggest(resource.Remedy(resource.ActionEvacuate, "server", name))
	}
	var machines, volumes, replicas, local []string
	for _, m := range resource.SortByName(st.MachinesOn(id)) {
		if m.GetAssignment().GetServerId() == id {
			machines = append(machines, record.QualifiedName(m))
		}
	}
	for _, v := range resource.SortByName(st.VolumesOn(id)) {
		switch {
		case v.GetRemoving():
		case alive && driver.Home(v) == id:
			local = append(local, record.QualifiedName(v))
		case placement.HasOnlyInSyncReplica(st, v, id):
			volumes = append(volumes, record.QualifiedName(v))
		case slices.Contains(record.ReplicaServers(v), id):
			replicas = append(replicas, record.QualifiedName(v))
		}
	}
	images := apiview.SoleImageCopies(st, id)
	switch {
	case len(local) > 0:
		return resource.Errorf(resource.ReasonWouldLoseData,
			"%s: %s and cannot be moved: "+
				"remove the volumes that are not needed, or stop the server process and discard its data with --force",
			subject(name), isLocal(local))
	case len(machines) > 0 && alive:
		return resource.Errorf(resource.ReasonInUse, "%s runs %s, so the server cannot be removed",
			subject(name), describe.Names("machine", machines)).
			Suggest(resource.Remedy(resource.ActionDrain, "server", name))
	case len(apiview.MayStillRun(st, s)) > 0:
		return resource.Errorf(resource.ReasonInUse, "%s is lost and may still be running %s",
			subject(name), describe.Names("workload", apiview.MayStillRun(st, s))).
			Suggest(resource.Remedy(resource.ActionConfirmOff, "server", name))
	case len(machines) > 0:
		return resource.Errorf(resource.ReasonInUse, "%s runs %s: stop or remove them first",
			subject(name), describe.Names("machine", machines))
	case len(volumes) > 0 && alive:
		return resource.Errorf(resource.ReasonWouldLoseData,
			"%s has the only in-sync replica of %s, so the server cannot be removed", subject(name), describe.Names("volume", volumes)).
			Suggest(resource.Remedy(resource.ActionEvacuate, "server", name))
	case len(volumes) > 0:
		return resource.Errorf(resource.ReasonWouldLoseData,
			"%s has the only in-sync replica of %s: start the server, or discard its data with --force",
			subject(name), describe.Names("volume", volumes))
	case len(replicas) > 0 && alive:
		return resource.Errorf(resource.ReasonInUse, "%s has replicas of %s, so the server cannot be removed",
			subject(name), describe.Names("volume", replicas)).
			Suggest(resource.Remedy(resource.ActionEvacuate, "server", name))
	case len(images) > 0 && alive:
		return resource.Errorf(resource.ReasonWouldLoseData,
			"%s has the only copy of %s, so the server cannot be removed", subject(name), describe.Names("image", images)).
			Suggest(resource.Remedy(resource.ActionEvacuate, "server", name))
	case len(images) > 0:
		return resource.Errorf(resource.ReasonWouldLoseData,
			"%s has the only copy of %s: start the server, or discard its images with --force",
			subject(name), describe.Names("image", images))
	}
	return nil
}
