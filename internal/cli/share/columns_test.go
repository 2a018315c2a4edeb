package share

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// BusyBox passes systemd's options to the kernel, which rejects them.
func TestFstabEntryIsPortable(t *testing.T) {
	const want = "10.0.0.5:/ /mnt/home nfs4 vers=4.1,hard,proto=tcp,addr=10.0.0.5,nosuid,nodev,_netdev 0 0"
	if got := fstabEntry(&argonv1.Share{Meta: &argonv1.Meta{Name: "home"}}, []string{"10.0.0.5"}); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
