package servers

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// releasesPerTxn is the number of machines that one transaction releases.
const releasesPerTxn = 64

// ConfirmServerOff releases the workloads of a lost server that the caller knows to be powered off.
// The confirmation is not stored, so it cannot apply to a later failure. If the call is interrupted,
// it can be repeated.
func (s Service) ConfirmServerOff(ctx context.Context, req *argonv1.ConfirmServerOffRequest) (*argonv1.ConfirmServerOffResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	server, assigned, err := lostServer(st, req.GetName())
	if err != nil {
		return nil, err
	}
	res := &argonv1.ConfirmServerOffResponse{}
	for _, m := range assigned {
		res.Released = append(res.Released, record.QualifiedName(m))
	}
	if req.GetDryRun() {
		return res, nil
	}
	for done := false; !done; {
		err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
			done, err = planRelease(st, txn, req.GetName(), s.Env.Now())
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	by := s.Env.CallerName(ctx)
	s.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_WARNING, "server", server.GetMeta().GetId(), req.GetName(), "server-confirmed-off",
		fmt.Sprintf("confirmed as powered off by %s; workloads released: %d", by, len(assigned)))
	return res, nil
}

// lostServer returns the named server and the machines that are assigned to it or are still failing
// over from it. It fails if the server has a lease.
func lostServer(st *catalog.State, name string) (*argonv1.Server, []*catalogv1.Machine, error) {
	server, ok := resource.ByName(&st.Servers, name)
	if !ok {
		return nil, nil, resource.NotFound("server", name)
	}
	id := server.GetMeta().GetId()
	if placement.Alive(st, id) {
		return nil, nil, resource.Errorf(resource.ReasonRunning,
			"%s holds a lease, so it is not powered off: if it was just powered off, try again in %v",
			subject(name), record.Lease(st.Cluster.GetSettings()))
	}
	return server, resource.SortByName(workload.LeftOn(st, id)), nil
}

// planRelease releases a batch of a lost server's machines, and reports whether it is the last. The
// last batch also clears the server's unfenced flag.
func planRelease(st *catalog.State, txn *catalog.Txn, name string, now time.Time) (last bool, err error) {
	server, assigned, err := lostServer(st, name)
	if err != nil {
		return false, err
	}
	txn.WhileLost(server.GetMeta().GetId(), server.GetMeta().GetRevision())
	reason := fmt.Sprintf("server %s is powered off", name)
	for _, m := range assigned[:min(len(assigned), releasesPerTxn)] {
		m = proto.CloneOf(m)
		if m.GetAssignment().GetFormerServerId() == server.GetMeta().GetId() {
			m.Assignment.FormerServerId = ""
		}
		if m.GetAssignment().GetServerId() == server.GetMeta().GetId() {
			workload.EndMigration(m.Assignment, server, now, reason)
			record.Release(m, reason, now)
		}
		txn.Put(m)
	}
	last = len(assigned) <= releasesPerTxn
	if last && server.GetUnfenced() {
		server = proto.CloneOf(server)
		server.Unfenced = false
		txn.Put(server)
	}
	return last, nil
}
