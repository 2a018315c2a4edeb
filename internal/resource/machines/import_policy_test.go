package machines

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestBootURLWithCredentials(t *testing.T) {
	for _, address := range []string{"http://user:secret@example.org/boot", "ftp://user:secret@example.org/boot"} {
		if err := checkHardware(&argonv1.MachineSpec{BootUrl: address}); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", address, err)
		}
	}
}
