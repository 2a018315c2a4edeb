package cli

import (
	"context"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func (f *fakeAPI) SetMachine(_ context.Context, r *argonv1.SetMachineRequest) (*argonv1.SetMachineResponse, error) {
	f.note("set %s: %v, %d MiB", r.GetName(), r.GetUpdateMask().GetPaths(), r.GetSpec().GetMemoryBytes()>>20)
	return respond(&argonv1.SetMachineResponse{Machine: fakeMachine(argonv1.MachineState_MACHINE_STATE_RUNNING)})
}

// The flags of `argon machine set` mean the same as those of `argon machine create`. A setting
// changes only if its flag is given.
func TestMachineSet(t *testing.T) {
	for command, want := range map[string]string{
		"machine set web --memory 2048":           "set web: [memory_bytes], 2048 MiB",
		"machine set web --memory 2GiB --cpus 2":  "set web: [cpus memory_bytes], 2048 MiB",
		"machine set web --cpu-cap 50%":           "set web: [limits.cpu_percent], 0 MiB",
		"machine set web --networks 70000":        "",
		"machine set web --machine-version=":      "",
		"machine set web":                         "",
		"machine set web --memory 2048 --cpus -1": "",
	} {
		f := &fakeAPI{}
		r := runArgon(serveFake(t, f), "", strings.Fields(command)...)
		if got := strings.Join(f.asked, "; "); got != want || (r.code == 0) != (want != "") {
			t.Errorf("%s: request %q, want %q; %+v", command, got, want, r)
		}
	}
}
