package ops

import (
	"fmt"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
)

// CheckFenced returns an error if m may still be running on a server that has no lease, because that
// server would not see the requested change. The action argument describes the change, such as
// "stop machine web". m may be nil.
func CheckFenced(st *catalog.State, m *argonv1.Machine, action string) error {
	hold := machines.HoldOf(st, m)
	if !hold.MayRun() {
		return nil
	}
	detail := &argonv1.ErrorDetail{Reason: ReasonServerDown, Kind: "server", Name: ServerName(st, m.GetAssignment().GetServerId())}
	return NewError(detail, fmt.Errorf("cannot %s: %s", action, hold.Explain(st, m))).
		Suggest(Remedy(ActionConfirmOff, "server", detail.GetName()))
}

// CheckStoppable is like CheckFenced, for a request to stop or remove m. The controller carries out
// such a request safely, so it is refused only once the controller has put the hold in the machine's
// status, and not while a lease is merely late.
func CheckStoppable(st *catalog.State, m *argonv1.Machine, action string) error {
	if !strings.HasPrefix(m.GetStatus().GetReason(), machines.HoldOf(st, m).Explain(st, m)) {
		return nil
	}
	return CheckFenced(st, m, action)
}
