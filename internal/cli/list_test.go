package cli

import (
	"slices"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Filter flags are sent to the server.
func TestListFilters(t *testing.T) {
	f := &fakeAPI{}
	dir := serveFake(t, f)
	r := runArgon(dir, "", strings.Fields("machine ls --on s2 --state running,paused --state failed --label team=shop --prefix w")...)
	req := f.listed
	if r.code != 0 || req.GetServer() != "s2" || req.GetNamePrefix() != "w" || req.GetLabels()["team"] != "shop" || !slices.Equal(req.GetStates(), []argonv1.MachineState{
		argonv1.MachineState_MACHINE_STATE_RUNNING, argonv1.MachineState_MACHINE_STATE_PAUSED, argonv1.MachineState_MACHINE_STATE_FAILED,
	}) {
		t.Errorf("%+v: request %v", r, req)
	}
	if r := runArgon(dir, "", "machine", "ls", "--state", "gone"); r.code != 2 || !strings.Contains(r.err, `invalid value "gone" (want one of pending, starting, running`) {
		t.Errorf("unknown state: %+v", r)
	}
}
