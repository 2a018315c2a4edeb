package deploy

import (
	"encoding/json"
	"testing"
)

func TestDestroyBlocker(t *testing.T) {
	for output, want := range map[string]string{
		`{"safe_to_destroy": [1], "active": []}`: "",
		`{"safe_to_destroy": [], "active": [1]}`: "Ceph to move its placement groups to other disks",
		`{"missing_stats": [1]}`:                 "all placement groups to be active and clean",
	} {
		var c destroyCheck
		if err := json.Unmarshal([]byte(output), &c); err != nil || c.blocker() != want {
			t.Errorf("%s: got %q, %v, want %q", output, c.blocker(), err, want)
		}
	}
}
