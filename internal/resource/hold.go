package resource

import (
	"fmt"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// CheckFenced returns an error if m may still be running on a server that has no lease, because that
// server would not see the requested change. The action argument describes the change, such as
// "stop machine web". m may be nil.
func CheckFenced(st *catalog.State, m *catalogv1.Machine, action string) error {
	if hold := workload.HoldOf(st, m); hold.MayRun() {
		return mayRunError(st, hold.ServerID(m), action, hold.Explain(st, m))
	}
	if id := workload.PromisedServer(st, m); id != "" {
		return mayRunError(st, id, action,
			fmt.Sprintf("server %s is lost and may still be running %s %s: try again when it has failed over or stopped",
				ServerName(st, id), record.Noun(m), m.GetMeta().GetName()))
	}
	return nil
}

// CheckStoppable is like CheckFenced, for a request to stop or remove m. The controller carries out
// such a request safely, so it is refused only once the controller has put the hold in the machine's
// status or has reassigned the machine, and not while a lease is merely late.
func CheckStoppable(st *catalog.State, m *catalogv1.Machine, action string) error {
	hold := workload.HoldOf(st, m)
	if !hold.MayRun() || hold != workload.HoldFormer && !strings.HasPrefix(m.GetStatus().GetReason(), hold.Explain(st, m)) {
		return nil
	}
	return CheckFenced(st, m, action)
}

func mayRunError(st *catalog.State, serverID, action, why string) error {
	detail := &argonv1.ErrorDetail{Reason: ReasonServerDown, Kind: "server", Name: ServerName(st, serverID)}
	return NewError(detail, fmt.Errorf("cannot %s: %s", action, why)).Suggest(Remedy(ActionConfirmOff, "server", detail.GetName()))
}
