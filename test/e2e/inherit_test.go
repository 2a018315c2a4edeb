package e2e_test

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestGuestsInheritNoDescriptor starts a server with a descriptor that its parent has leaked.
func TestGuestsInheritNoDescriptor(t *testing.T) {
	t.Parallel()
	leaked := filepath.Join(t.TempDir(), "leaked")
	fd, err := syscall.Open(leaked, syscall.O_CREAT|syscall.O_RDONLY, 0o600) // without O_CLOEXEC
	must(t, err)
	defer syscall.Close(fd)
	c := harness.Up(t, devcluster.Options{Servers: 1})
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "machine", "create", "web", "--image", "tiny", "--memory", "128MiB")
	guests, err := s.Guests()
	if err != nil || len(guests) != 1 {
		t.Fatalf("got the guests %v, %v; want one", guests, err)
	}
	if target, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", guests[0].PID, fd)); target == leaked {
		t.Error("QEMU has inherited the descriptor")
	}
}
