package cli

import (
	"context"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/command"
)

func (f *fakeAPI) CopyMachine(_ context.Context, r *argonv1.CopyMachineRequest) (*argonv1.CopyMachineResponse, error) {
	f.asked = append(f.asked, "CopyMachine "+inOneLine(r))
	return respond(&argonv1.CopyMachineResponse{Machine: fakeMachine(argonv1.MachineState_MACHINE_STATE_PENDING)})
}

func (f *fakeAPI) CloneMachine(_ context.Context, r *argonv1.CloneMachineRequest) (*argonv1.CloneMachineResponse, error) {
	f.asked = append(f.asked, "CloneMachine "+inOneLine(r))
	return respond(&argonv1.CloneMachineResponse{Machine: fakeMachine(argonv1.MachineState_MACHINE_STATE_PENDING)})
}

func TestMachineClone(t *testing.T) {
	for _, tt := range []struct{ line, request, usage string }{
		{line: "machine clone web twin", request: `CopyMachine name:"web" copy:"twin"`},
		{line: "vm clone web twin", request: `CopyMachine name:"web" copy:"twin"`},
		{line: "machine clone web twin --linked --stopped", request: `CopyMachine name:"web" copy:"twin" linked:true stopped:true`},
		{line: "machine clone web twin --checkpoint c --on s2", request: `CloneMachine name:"web" checkpoint:"c" clone:"twin" server:"s2"`},
		{line: "machine clone web twin --checkpoint c --linked", usage: "--linked cannot be used with --checkpoint"},
		{line: "machine clone web twin --checkpoint c --stopped", usage: "--stopped cannot be used with --checkpoint"},
		{line: "machine clone web twin --on s2", usage: "--on requires --checkpoint"},
		{line: "machine clone web twin --checkpoint=", usage: "--checkpoint is empty"},
	} {
		api := &fakeAPI{states: []argonv1.MachineState{argonv1.MachineState_MACHINE_STATE_RUNNING}}
		r := runArgon(serveFake(t, api), "", strings.Fields(tt.line)...)
		code := command.ExitOK
		if tt.usage != "" {
			code = command.ExitUsage
		}
		if got := strings.Join(api.asked, "; "); r.code != code || got != tt.request || !strings.Contains(r.err, tt.usage) {
			t.Errorf("%s: exit code %d, request %q, stderr %q; want %d, %q, %q", tt.line, r.code, got, r.err, code, tt.request, tt.usage)
		}
	}
}
