package cli

import (
	"strings"
	"testing"
)

// A floating IP's target is displayed as it was specified.
func TestFloatingIP(t *testing.T) {
	const create = "floating-ip create site --network office --ip 192.0.2.50 --to "
	for command, want := range map[string]string{
		create + "web":                      " web ",
		create + "web:443":                  " web:443 ",
		create + "web:443/tcp,53,53/udp":    " web:443,53,53/udp ",
		"floating-ip set site --to db:5432": " db:5432 ",
		"floating-ip ls":                    "192.0.2.50",
		"floating-ip show site":             "machine web is not running",
		"floating-ip rm site mail":          "floating IP mail removed",
	} {
		if r := runArgon(serveFake(t, &fakeAPI{}), "", strings.Fields(command)...); r.code != 0 || !strings.Contains(r.out, want) {
			t.Errorf("%s: %+v, want %q", command, r, want)
		}
	}
	for command, want := range map[string]string{
		create + "web:":                          "invalid port",
		create + "web:70000":                     "invalid port",
		create + "web:53/icmp":                   "invalid port",
		"floating-ip set site":                   "nothing to change",
		"floating-ip create site --to web":       "--ip is missing",
		"floating-ip create site --network shop": "--ip is missing",
	} {
		f := &fakeAPI{}
		if r := runArgon(serveFake(t, f), "", strings.Fields(command)...); r.code == 0 || !strings.Contains(r.err, want) || len(f.asked) > 0 {
			t.Errorf("%s: %+v, want %q; requests: %q", command, r, want, f.asked)
		}
	}
}
