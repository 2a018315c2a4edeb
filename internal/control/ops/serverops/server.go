package serverops

import (
	"context"
	"io"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/apiview"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Servers implements the operations on the servers of a cluster and their disks.
type Servers struct {
	Parts *ops.Parts
	Local ops.Local
}

// Host implements the server operations that work without a catalog: discovery, logs and
// diagnostics.
type Host struct {
	Local ops.Local
	// WriteMetrics writes this server's metrics in the Prometheus text format.
	WriteMetrics func(context.Context, io.Writer) error
}

func (s Servers) ListServers(ctx context.Context, req *argonv1.ListServersRequest) (*argonv1.ListServersResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := ops.Page(req, ops.ByNames(&st.Servers, req.GetNamePrefix()), func(s *argonv1.Server) bool {
		return req.GetZone() == "" || record.InZone(s, req.GetZone())
	})
	servers := ops.MapViews(st, list, apiview.Server)
	ops.CallerScope(ctx, st).RedactServers(servers...)
	if err != nil {
		return nil, err
	}
	return &argonv1.ListServersResponse{Servers: servers, NextPageToken: next}, nil
}

func (s Servers) GetServer(ctx context.Context, req *argonv1.GetServerRequest) (*argonv1.GetServerResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	server, ok := ops.ByName(&st.Servers, req.GetName())
	if !ok {
		return nil, ops.NotFound("server", req.GetName())
	}
	view := apiview.Server(st, server)
	ops.CallerScope(ctx, st).RedactServers(view)
	return &argonv1.GetServerResponse{Server: view}, nil
}

func (s Servers) RemoveServer(ctx context.Context, req *argonv1.RemoveServerRequest) (*argonv1.RemoveServerResponse, error) {
	if req.GetForce() {
		if err := evict(ctx, s.Parts, req); err != nil {
			return nil, err
		}
	}
	err := s.Parts.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		return PlanServerRemoval(st, txn, req)
	})
	if err != nil {
		return nil, err
	}
	s.Parts.RecordEvent(ctx, argonv1.Severity_SEVERITY_WARNING, "server", "", req.GetName(), "server-removed", "removed from the cluster")
	return &argonv1.RemoveServerResponse{}, nil
}

func PlanServerRemoval(st *catalog.State, txn *catalog.Txn, req *argonv1.RemoveServerRequest) error {
	server, ok := ops.ByName(&st.Servers, req.GetName())
	if !ok {
		return ops.NotFound("server", req.GetName())
	}
	if err := ops.CheckRevision("server", server.GetMeta(), req); err != nil {
		return err
	}
	if err := checkRemovable(st, server, req.GetForce()); err != nil {
		return err
	}
	// A removal is valid only if other servers remain, so two concurrent removals must conflict.
	// Each removal therefore writes the record of the oldest remaining server. A concurrent removal
	// either writes or deletes that same record, which causes the conflict.
	others := st.Clone()
	others.Servers.Delete(server.GetMeta().GetId())
	txn.Delete(server).Put(proto.CloneOf(ops.OldestServer(others)))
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
		return ops.Errorf(ops.ReasonUnsuitable, "%s is the last server in the cluster and cannot be removed", ops.Resource{Kind: "server", Name: name})
	}
	if force && alive {
		return ops.Errorf(ops.ReasonRunning, "%s is alive: stop the server process before removing the server by force", ops.Resource{Kind: "server", Name: name})
	}
	if force {
		return nil
	}
	if needed := apiview.CephDependencies(st, id); len(needed) > 0 {
		return ops.Errorf(ops.ReasonInUse, "%s has %s, so the server cannot be removed", ops.Resource{Kind: "server", Name: name}, strings.Join(needed, ", ")).
			Suggest(ops.Remedy(ops.ActionEvacuate, "server", name))
	}
	var machines, volumes, replicas, local []string
	for _, m := range ops.SortByName(st.MachinesOn(id)) {
		if m.GetAssignment().GetServerId() == id {
			machines = append(machines, record.QualifiedName(m))
		}
	}
	for _, v := range ops.SortByName(st.VolumesOn(id)) {
		switch {
		case v.GetRemoving():
		case alive && driver.Home(v) == id:
			local = append(local, record.QualifiedName(v))
		case apiview.HasOnlyInSyncReplica(st, v, id):
			volumes = append(volumes, record.QualifiedName(v))
		case slices.Contains(record.ReplicaServers(v), id):
			replicas = append(replicas, record.QualifiedName(v))
		}
	}
	images := apiview.SoleImageCopies(st, id)
	switch {
	case len(local) > 0:
		return ops.Errorf(ops.ReasonWouldLoseData, "%s: %s and cannot be moved: remove the volumes that are not needed, or stop the server process and discard its data with --force", ops.Resource{Kind: "server", Name: name}, isLocal(local))
	case len(machines) > 0 && alive:
		return ops.Errorf(ops.ReasonInUse, "%s runs %s, so the server cannot be removed", ops.Resource{Kind: "server", Name: name}, describe.Names("machine", machines)).
			Suggest(ops.Remedy(ops.ActionDrain, "server", name))
	case len(apiview.MayStillRun(st, s)) > 0:
		return ops.Errorf(ops.ReasonInUse, "%s is lost and may still be running %s", ops.Resource{Kind: "server", Name: name}, describe.Names("workload", apiview.MayStillRun(st, s))).
			Suggest(ops.Remedy(ops.ActionConfirmOff, "server", name))
	case len(machines) > 0:
		return ops.Errorf(ops.ReasonInUse, "%s runs %s: stop or remove them first", ops.Resource{Kind: "server", Name: name}, describe.Names("machine", machines))
	case len(volumes) > 0 && alive:
		return ops.Errorf(ops.ReasonWouldLoseData, "%s has the only in-sync replica of %s, so the server cannot be removed", ops.Resource{Kind: "server", Name: name}, describe.Names("volume", volumes)).
			Suggest(ops.Remedy(ops.ActionEvacuate, "server", name))
	case len(volumes) > 0:
		return ops.Errorf(ops.ReasonWouldLoseData, "%s has the only in-sync replica of %s: start the server, or discard its data with --force", ops.Resource{Kind: "server", Name: name}, describe.Names("volume", volumes))
	case len(replicas) > 0 && alive:
		return ops.Errorf(ops.ReasonInUse, "%s has replicas of %s, so the server cannot be removed", ops.Resource{Kind: "server", Name: name}, describe.Names("volume", replicas)).
			Suggest(ops.Remedy(ops.ActionEvacuate, "server", name))
	case len(images) > 0 && alive:
		return ops.Errorf(ops.ReasonWouldLoseData, "%s has the only copy of %s, so the server cannot be removed", ops.Resource{Kind: "server", Name: name}, describe.Names("image", images)).
			Suggest(ops.Remedy(ops.ActionEvacuate, "server", name))
	case len(images) > 0:
		return ops.Errorf(ops.ReasonWouldLoseData, "%s has the only copy of %s: start the server, or discard its images with --force", ops.Resource{Kind: "server", Name: name}, describe.Names("image", images))
	}
	return nil
}
