package confined

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	confinedv1 "github.com/argon-cluster/argon/api/argon/confined/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

const (
	// maxUsage, maxVolumeStatus and maxEvent limit the size of a server's reports, in bytes.
	maxUsage        = 1 << 20
	maxVolumeStatus = 16 << 10
	maxEvent        = 16 << 10
	// maxEvents is the maximum number of events in one RPC.
	maxEvents = 1000
	// listCost is the number of bytes charged to a confined server's write rate limit for listing
	// events. Listing is expensive because it scans the event log.
	listCost = 256 << 10
)

func (c call) getRevision(ctx context.Context, _ *confinedv1.GetRevisionRequest) (*confinedv1.GetRevisionResponse, error) {
	revision, err := c.Store.Revision(ctx)
	return &confinedv1.GetRevisionResponse{Revision: revision}, err
}

func (c call) getCluster(ctx context.Context, _ *confinedv1.GetClusterRequest) (*confinedv1.GetClusterResponse, error) {
	cluster, err := c.Store.Cluster(ctx)
	return &confinedv1.GetClusterResponse{Cluster: cluster}, err
}

func (c call) listSources(ctx context.Context, _ *confinedv1.ListSourcesRequest) (*confinedv1.ListSourcesResponse, error) {
	st, err := c.state(ctx, true)
	if err != nil {
		return nil, err
	}
	res := &confinedv1.ListSourcesResponse{Cluster: st.Cluster, Servers: st.Voters()}
	for _, id := range append([]string{c.caller}, st.Cluster.GetRelayIds()...) {
		if s := st.Servers.Get(id); s != nil {
			res.Servers = append(res.Servers, s)
		}
	}
	return res, nil
}

// getRecord returns one catalog record. If the object is not assigned to the calling server, the
// record's private fields are omitted. Such a record is still returned so that a server can learn
// that a machine or volume has been reassigned.
func (c call) getRecord(ctx context.Context, req *confinedv1.GetRecordRequest) (*confinedv1.GetRecordResponse, error) {
	var r catalog.Record
	var err error
	switch id := req.GetId(); req.GetKind() {
	case catalog.KindServer:
		r, err = c.Store.Servers.Get(ctx, id)
	case catalog.KindVolume:
		r, err = c.Store.Volumes.Get(ctx, id)
	case catalog.KindMachine:
		r, err = c.Store.Machines.Get(ctx, id)
	case catalog.KindImage:
		r, err = c.Store.Images.Get(ctx, id)
	case catalog.KindCheckpoint:
		r, err = c.Store.Checkpoints.Get(ctx, id)
	default:
		err = denied("read a record of kind %.64q", req.GetKind())
	}
	if err != nil {
		return nil, err
	}
	// Deciding which fields the caller may see normally needs no other records, so an empty catalog
	// state is enough. Only a checkpoint needs the real state.
	st := catalog.NewState()
	if req.GetKind() == catalog.KindCheckpoint {
		if st, err = c.state(ctx, true); err != nil {
			return nil, err
		}
	}
	return &confinedv1.GetRecordResponse{Record: wrap(st.Visible(c.caller, r))}, nil
}

func (c call) getCloudInit(ctx context.Context, req *confinedv1.GetCloudInitRequest) (*confinedv1.GetCloudInitResponse, error) {
	refers := func(m *catalogv1.Machine) bool {
		return m.GetSpec().GetCloudInit().GetContentId() == req.GetContentId()
	}
	err := c.decide(ctx, func(st *catalog.State) error {
		m := st.Machines.Get(req.GetMachineId())
		saved := st.Checkpoints.Get(m.GetRun().GetResume().GetCheckpointId()).GetMachine()
		if !catalog.AssignedTo(m, c.caller) || !refers(m) && !refers(saved) {
			return denied("read cloud-init data for machine %.64q", req.GetMachineId())
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	content, err := c.Store.CloudInitContent(ctx, req.GetContentId())
	return &confinedv1.GetCloudInitResponse{CloudInit: content}, err
}

func (c call) listEvents(ctx context.Context, req *confinedv1.ListEventsRequest) (*confinedv1.ListEventsResponse, error) {
	if err := c.spend(ctx, req, listCost); err != nil {
		return nil, err
	}
	// Allow each calling server only one scan of the event log at a time. A scan holds the log in
	// memory, and the calling server can inflate the log by adding events.
	select {
	case c.scanning <- struct{}{}:
		defer func() { <-c.scanning }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	limit := int(min(cmp.Or(req.GetLimit(), maxEvents), maxEvents))
	events, err := c.Store.Events.List(ctx, limit, catalog.EventFilter{Kind: req.GetKind(), Name: req.GetSubjectName(), ServerID: c.caller})
	return &confinedv1.ListEventsResponse{Events: events}, err
}

func (c call) updateRecords(ctx context.Context, req *confinedv1.UpdateRecordsRequest) (*confinedv1.UpdateRecordsResponse, error) {
	if err := c.spend(ctx, req, minWrite); err != nil {
		return nil, err
	}
	var update, changed []named
	for _, w := range req.GetRecords() {
		r, err := unwrap(w)
		if err != nil {
			return nil, err
		}
		update = append(update, r)
	}
	// Keep a conflict error in this variable instead of returning it to c.decide. c.decide would
	// retry with newer records, and newer records cannot resolve a conflict.
	var conflict error
	var txn *catalog.Txn
	err := c.decide(ctx, func(st *catalog.State) (err error) {
		txn = c.Store.TxnOn(st)
		if changed, err = checkUpdate(st, c.caller, update); errors.Is(err, catalog.ErrConflict) {
			conflict, err = err, nil
		}
		return err
	})
	err = cmp.Or(err, conflict)
	if errors.Is(err, errStale) {
		err = denied("update a record using an invalid revision")
	}
	if err != nil {
		return nil, err
	}
	if len(changed) == 0 {
		return &confinedv1.UpdateRecordsResponse{Revision: update[0].GetMeta().GetRevision()}, nil
	}
	unpaid := -proto.Size(req)
	for _, r := range changed {
		txn.Put(r) // The transaction fails unless etcd still has the revision that was checked.
		unpaid += proto.Size(r)
	}
	// The stored records also have the fields that the caller may not read. Its next write waits for those, because a wait
	// here would let the checks become outdated.
	c.budget.ReserveN(time.Now(), min(max(unpaid, 0), writeBurst))
	revision, err := txn.CommitRevision(ctx)
	return &confinedv1.UpdateRecordsResponse{Revision: revision}, err
}

func (c call) reportUsage(ctx context.Context, req *confinedv1.ReportUsageRequest) (*confinedv1.ReportUsageResponse, error) {
	u := req.GetUsage()
	if u.GetServerId() != c.caller {
		return nil, denied("report the usage of server %.64q", u.GetServerId())
	}
	if err := c.spend(ctx, req, minWrite); err != nil {
		return nil, err
	}
	if err := cmp.Or(checkReport(u, maxUsage), checkDiskCount(len(u.GetDisks()))); err != nil {
		return nil, err
	}
	return &confinedv1.ReportUsageResponse{}, c.Store.PutUsage(ctx, u)
}

func (c call) reportVolumeStatus(
	ctx context.Context, req *confinedv1.ReportVolumeStatusRequest,
) (*confinedv1.ReportVolumeStatusResponse, error) {
	if err := c.spend(ctx, req, minWrite); err != nil {
		return nil, err
	}
	err := c.decide(ctx, func(st *catalog.State) error {
		for _, s := range req.GetStatuses() {
			// A former primary can legitimately send a late status report for the volume, so return
			// a conflict instead of denying the request.
			if st.Volumes.Get(s.GetVolumeId()).GetAttachment().GetServerId() != c.caller {
				return fmt.Errorf("attachment of volume %.64q: %w", s.GetVolumeId(), catalog.ErrConflict)
			}
			if err := checkReport(s, maxVolumeStatus); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &confinedv1.ReportVolumeStatusResponse{}, c.Store.PutVolumeStatus(ctx, req.GetStatuses()...)
}

func (c call) appendEvents(ctx context.Context, req *confinedv1.AppendEventsRequest) (*confinedv1.AppendEventsResponse, error) {
	events := req.GetEvents()
	if len(events) > maxEvents {
		return nil, denied("append %d events at once (limit %d)", len(events), maxEvents)
	}
	for _, e := range events {
		if e.GetKind() == record.AuditKind || e.GetKind() == "server" && e.GetSubjectId() != c.caller {
			return nil, denied("append an event about %s %.64q", e.GetKind(), e.GetSubjectId())
		}
		if err := checkReport(e, maxEvent); err != nil {
			return nil, err
		}
		e.Audit = nil
		e.ServerId = c.caller // Events.Append derives the ID from the content, so no event can be overwritten.
	}
	if err := c.spend(ctx, req, minWrite*len(events)); err != nil {
		return nil, err
	}
	// Otherwise the caller could cancel between the write and the deletion of old events.
	ctx, cancel := c.Store.WithTimeout(context.WithoutCancel(ctx))
	defer cancel()
	return &confinedv1.AppendEventsResponse{}, c.Store.Events.Append(ctx, events...)
}

func (c call) startAppEtcd(ctx context.Context, _ *confinedv1.StartAppEtcdRequest) (*confinedv1.StartAppEtcdResponse, error) {
	st, err := c.state(ctx, true)
	if err != nil {
		return nil, err
	}
	for m := range st.MachinesOn(c.caller) {
		if m.GetInstanceOf() != nil {
			return &confinedv1.StartAppEtcdResponse{}, c.StartAppEtcd(ctx, c.Store, st)
		}
	}
	return nil, denied("start the app etcd without running an app")
}
