package cli

import (
	"strings"
	"testing"
)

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
