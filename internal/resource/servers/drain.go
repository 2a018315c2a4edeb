package servers

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/stores"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

const maxParallel = 64

// DrainServer returns once the drain is recorded. Calling it again updates the drain's options.
func (s Service) DrainServer(ctx context.Context, req *argonv1.DrainServerRequest) (*argonv1.DrainServerResponse, error) {
	parallel := cmp.Or(req.GetParallel(), record.DefaultParallel)
	if parallel > maxParallel {
		return nil, resource.Invalidf("server %s: cannot move %d machines in parallel: at most %d", req.GetName(), parallel, maxParallel)
	}
	view, err := s.changeServer(ctx, req, "server-drained",
		"is drained: its workloads are moved off and nothing new is placed on it",
		func(st *catalog.State, server *argonv1.Server) error {
			drain := &argonv1.Drain{
				Since: server.GetDrain().GetSince(), Evacuate: req.GetEvacuate(), Parallel: parallel,
				AllowDowntime: req.GetAllowDowntime(),
			}
			if drain.Since == nil {
				drain.Since = timestamppb.New(s.Env.Now())
			}
			server.Drain = drain
			return cmp.Or(mayDrain(st, server), refuseDowntime(st, server))
		})
	if err != nil {
		return nil, err
	}
	return &argonv1.DrainServerResponse{Server: view}, nil
}

// ActivateServer ends a drain and returns once that is recorded. Machines do not move back
// automatically.
func (s Service) ActivateServer(ctx context.Context, req *argonv1.ActivateServerRequest) (*argonv1.ActivateServerResponse, error) {
	view, err := s.changeServer(ctx, req, "server-activated", "accepts workloads and replicas again",
		func(_ *catalog.State, server *argonv1.Server) error {
			server.Drain = nil
			return nil
		})
	if err != nil {
		return nil, err
	}
	return &argonv1.ActivateServerResponse{Server: view}, nil
}

// changeServer updates a server's record. If the record changed and reason is not empty, it emits
// an event.
func (s Service) changeServer(
	ctx context.Context, req resource.RecordRequest, reason, message string,
	change func(*catalog.State, *argonv1.Server) error,
) (*argonv1.ServerView, error) {
	name, changed := req.GetName(), false
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := resource.ByName(&st.Servers, name)
		if !ok {
			return resource.NotFound("server", name)
		}
		if err := resource.CheckRevision("server", old.GetMeta(), req); err != nil {
			return err
		}
		next := proto.CloneOf(old)
		if err := change(st, next); err != nil {
			return err
		}
		if changed = !proto.Equal(old, next); changed {
			s.Env.SetChangedBy(ctx, st, next.GetMeta())
			txn.Put(next)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	server, ok := resource.ByName(&st.Servers, name)
	if !ok {
		return nil, resource.NotFound("server", name)
	}
	if changed && reason != "" {
		s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "server", server.GetMeta().GetId(), name, reason, message)
	}
	return apiview.Server(st, server), nil
}

// mayDrain rejects a drain if the server's workloads or data would have nowhere to go. next is the
// server with its drain set.
func mayDrain(st *catalog.State, next *argonv1.Server) error {
	id, name := next.GetMeta().GetId(), next.GetMeta().GetName()
	if next.GetWitness() {
		return resource.Errorf(resource.ReasonUnsuitable, "%s is a witness and has nothing to drain", subject(name))
	}
	others := slices.ContainsFunc(resource.SortedRecords(&st.Servers), func(o *argonv1.Server) bool {
		return o.GetMeta().GetId() != id && record.AcceptsWorkloads(o)
	})
	if !others {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s is the last server that accepts machines and replicas: activate or add another first", subject(name))
	}
	if !next.GetDrain().GetEvacuate() {
		return nil
	}
	after := st.Clone()
	after.Servers.Put(id, next)
	if err := stores.CheckEvacuation(after, id); err != nil {
		return err
	}
	var stuck, local []string
	for _, v := range resource.SortByName(st.VolumesOn(id)) {
		switch {
		case v.GetRemoving():
		case driver.Of(v).Local:
			local = append(local, record.QualifiedName(v))
		case placement.HasOnlyInSyncReplica(st, v, id) && !replicaFits(after, v):
			stuck = append(stuck, record.QualifiedName(v))
		}
	}
	if len(local) > 0 {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s cannot be evacuated: %s and cannot move: remove unneeded volumes, or drain it without --evacuate",
			subject(name), isLocal(local))
	}
	if len(stuck) > 0 {
		return resource.Errorf(resource.ReasonWouldLoseData,
			"%s has the only in-sync replica of %s, and no other server has enough free space: add a disk or a server",
			subject(name), describe.Names("volume", stuck))
	}
	return nil
}

// refuseDowntime rejects a drain that could never complete. That is the case if, even after
// waiting, powering off the server would lose quorum or make data unavailable. The argument next is
// the server's record with the drain applied.
func refuseDowntime(st *catalog.State, next *argonv1.Server) error {
	drain := next.GetDrain()
	var lasting []string
	advice := "add --allow-downtime to drain it anyway"
	for _, risk := range placement.ShutdownRisks(st, next.GetMeta().GetId()) {
		if risk.Temporary || drain.GetAllowDowntime() || risk.Data && drain.GetEvacuate() {
			continue
		}
		if lasting = append(lasting, risk.Text); risk.Data {
			advice = "restore or add replicas, move the data with --evacuate, or add --allow-downtime"
		}
	}
	if len(lasting) == 0 {
		return nil
	}
	const shown = 3
	var remedies []*argonv1.Remedy
	if len(lasting) > shown {
		lasting = resource.Abbreviate(lasting, shown)
		remedies = append(remedies, resource.Remedy(resource.ActionShow, "server", next.GetMeta().GetName()))
	}
	return resource.Errorf(resource.ReasonInUse, "%s cannot be switched off safely: %s; %s",
		subject(next.GetMeta().GetName()), strings.Join(lasting, "; "), advice).
		Suggest(remedies...)
}

func isLocal(volumes []string) string {
	if len(volumes) == 1 {
		return describe.Names("volume", volumes) + " is local to it"
	}
	return describe.Names("volume", volumes) + " are local to it"
}

// replicaFits reports whether a live server that is not being drained already has a replica of the
// volume, or could take a new one.
func replicaFits(st *catalog.State, v *catalogv1.Volume) bool {
	for _, r := range v.GetReplicas() {
		s := st.Servers.Get(r.GetServerId())
		if s != nil && s.GetDrain() == nil && !record.BeingRemoved(r) && placement.Alive(st, r.GetServerId()) {
			return true // This replica is being resynced.
		}
	}
	found, _ := placement.PlaceReplicas(st, placement.AdditionalReplicas(st, v, 1))
	return len(found) > 0
}
