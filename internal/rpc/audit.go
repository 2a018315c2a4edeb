package rpc

import (
	"context"
	"fmt"
	"path"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// This file writes the audit log. Requests and error messages may contain secrets, so an audit
// entry includes neither. It records only the name of the object that the request refers to, and
// whether the call failed.

// auditTimeout bounds how long a call waits for its audit entry to be written to the catalog. The
// wait is limited because some calls must work while the catalog is unavailable.
const auditTimeout = time.Second

// audit records a call by an administrator or a client, unless it is read-only. The entry also goes
// to the server's log, even if the catalog write fails.
func (a *API) audit(ctx context.Context, procedure string, request any, failed error) {
	c, p := ops.CallerFrom(ctx), a.local.Parts()
	if p == nil || c.Kind != ops.Admin && c.Kind != ops.Client || !audited(procedure) || p.View.State() == nil {
		return
	}
	who := ops.CallerName(p.View.State(), p.EntryServer(ctx), c)
	e := &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_INFO, Kind: record.AuditKind, ServerId: p.EntryServer(ctx),
		Reason: path.Base(procedure), Message: "requested by " + who,
	}
	if m, ok := request.(proto.Message); ok {
		e.SubjectName = subjectOf(m.ProtoReflect())
	}
	if failed != nil {
		e.Severity, e.Message = argonv1.Severity_SEVERITY_WARNING, e.GetMessage()+"; failed"
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), auditTimeout)
	defer cancel()
	// Do not store audit entries for calls that entered the cluster through a confined server. A
	// compromised confined server could make or forward enough calls to evict the older entries
	// from the audit log.
	recorded := !record.Confined(p.View.State().Servers.Get(p.EntryServer(ctx))) && p.Store.Audit.Append(ctx, e) == nil
	a.log.Info("audit", "call", e.GetReason(), "name", e.GetSubjectName(), "by", who, "failed", failed != nil, "recorded", recorded)
}

// subjectOf returns the escaped name of the object that a request refers to, or "" if there is
// none.
func subjectOf(request protoreflect.Message) string {
	for _, name := range []protoreflect.Name{"name", "machine", "volume", "client", "server", "header"} {
		switch f := request.Descriptor().Fields().ByName(name); {
		case f == nil || f.IsList() || f.IsMap() || !request.Has(f):
		case f.Kind() == protoreflect.MessageKind:
			return subjectOf(request.Get(f).Message())
		case f.Kind() == protoreflect.StringKind:
			quoted := fmt.Sprintf("%.130q", request.Get(f).String())
			return quoted[1 : len(quoted)-1]
		}
	}
	return ""
}
