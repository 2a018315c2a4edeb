package e2e_test

import (
	"fmt"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestFullShare checks that a client keeps its lock through restarts of a share that has no free
// space, although the client uses up any space that a restart releases.
func TestFullShare(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 1, Netns: true})
	s := c.S(1)
	c.Argon(s, "image", "import", "debian", harness.ShareClientImage(t))
	c.Argon(s, "share", "create", "home", "--size", "320MiB", "--replicas", "1")
	c.Argon(s, "machine", "create", "dev", "--image", "debian", "--memory", "160MiB", "--replicas", "1", "--share", "home:/mnt/home")
	dev := newShareClient(c, s, "dev")
	dev.mount(shareView(c, s, "home"))
	dev.must("cd /mnt/home && touch filler && seq 1000 >locked && exec 3<>locked && flock 3")
	const fill = "dd if=/dev/zero of=filler oflag=direct,seek_bytes seek=$(stat -c %s filler) conv=notrunc"
	for round := range 4 {
		for _, size := range []string{"1M", "128K", "4K"} {
			dev.must(fill + " bs=" + size + " 2>&1 | grep 'No space left'")
		}
		dev.must(fmt.Sprintf("mkdir new%d 2>&1 | grep 'No space left'", round))
		c.Argon(s, "app", "restart", "home")
		// A direct read reaches the file server, and fails with EIO if the lock was lost.
		dev.must("dd iflag=direct bs=512 count=1 of=/dev/null <&3")
	}
}
