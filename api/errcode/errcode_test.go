package errcode

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Every reason in the schema appears in the table exactly once.
func TestReasonsHaveCodes(t *testing.T) {
	for number, name := range argonv1.ErrorReason_name {
		n := 0
		for _, r := range table {
			if r.reason == argonv1.ErrorReason(number) {
				n++
			}
		}
		if want := min(int(number), 1); n != want {
			t.Errorf("%s has %d codes, want %d", name, n, want)
		}
	}
}
