package servers

import (
	"context"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/access"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// evict prepares the forced removal of a confined server that is still alive. The server may be
// compromised and ignore requests to stop or drain, so evict revokes its certificate and waits for
// its lease to expire. Deleting the server's record at once would start its workloads elsewhere
// while they may still be running. For the same reason, evict fails if some workloads outlive the
// lease.
//
// evict does nothing for any other kind of server. If ctx ends early, the certificate stays
// revoked, and the removal can be repeated.
func evict(ctx context.Context, env *resource.Env, req *argonv1.RemoveServerRequest) error {
	var id string
	err := env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		id = ""
		s, ok := resource.ByName(&st.Servers, req.GetName())
		if !ok || !record.Confined(s) || s.GetMemberId() != 0 || !placement.Alive(st, s.GetMeta().GetId()) {
			return nil
		}
		if err := resource.CheckRevision("server", s.GetMeta(), req); err != nil {
			return err
		}
		id, s = s.GetMeta().GetId(), proto.CloneOf(s)
		s.CertificateSerial = access.RevokedSerial
		txn.Put(s)
		return nil
	})
	if err != nil || id == "" {
		return err
	}
	st, err := env.Await(ctx, func(st *catalog.State) bool { return !placement.Alive(st, id) })
	if err != nil {
		return err
	}
	if names := apiview.MayStillRun(st, st.Servers.Get(id)); len(names) > 0 {
		return resource.Errorf(resource.ReasonRunning,
			"the certificate of %s is revoked, but the server may still be running %s: power it off, then remove it again",
			subject(req.GetName()), describe.Names("workload", names))
	}
	return nil
}
