package controller

import (
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
)

func TestAppProblemIsLimited(t *testing.T) {
	app := webApp()
	app.Meta.Name = strings.Repeat("x", 2*fieldlimit.MaxText)
	r := newAppCluster(t, app, "a")
	r.machine(app.Meta.Name+"-1", "",
		argonv1.DesiredState_DESIRED_STATE_STOPPED, argonv1.MachineState_MACHINE_STATE_STOPPED)
	r.advance(time.Minute)
	if n := len(r.Apps.Get("g").GetProblem()); n == 0 || n > fieldlimit.MaxText {
		t.Errorf("the problem about the name conflict has %d bytes", n)
	}
	if actions := Plan(r.State, r.now, r.seen, map[string]bool{}); len(actions) > 0 {
		t.Errorf("the controller has not settled: %q", reasons(actions))
	}
}
