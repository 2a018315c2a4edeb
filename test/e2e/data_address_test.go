package e2e_test

import (
	"crypto/rand"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestDataAddress checks that replication traffic uses the servers' dedicated data network, and
// falls back to their main network when the data link is cut.
func TestDataAddress(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 2, Netns: true, DataLink: true})
	s, other := c.S(1), c.S(2)
	c.Argon(s, "volume", "create", "data", "--size", "64MiB")
	disk := connectVolume(c, s, "data")
	defer disk.disconnect()

	const size = 16 << 20
	received := func(device string) uint64 {
		t.Helper()
		n, err := other.ReceivedBy(t.Context(), device)
		must(t, err)
		return n
	}
	write := func() (mainLink, link uint64) {
		t.Helper()
		mainLink, link = received("eth0"), received("eth1")
		data := make([]byte, 1<<20)
		for off := int64(0); off < size; off += int64(len(data)) {
			_, _ = rand.Read(data)
			_, err := disk.WriteAt(data, off)
			must(t, err)
		}
		must(t, disk.Flush())
		return received("eth0") - mainLink, received("eth1") - link
	}
	if mainLink, link := write(); link < size || mainLink > size/4 {
		t.Errorf("wrote %d bytes: the data link received %d, the main link %d", size, link, mainLink)
	}
	must(t, other.CutDataLink(t.Context()))
	write()
	c.Healthy(s, "data")
	if mainLink, link := write(); mainLink < size || link > 0 {
		t.Errorf("wrote %d bytes: the main link received %d, the cut data link %d", size, mainLink, link)
	}

	if out := c.ArgonFails(s, "server", "set", other.Name, "--data-address", other.Address); !strings.Contains(out, "main address") {
		t.Errorf("setting the main address as the data address: %s", out)
	}
	if out := c.Argon(s, "server", "show", other.Name); !strings.Contains(out, other.DataAddress) {
		t.Errorf("server show does not contain %s:\n%s", other.DataAddress, out)
	}
	c.ReplaceDaemon(other, func(*devcluster.Server) error {
		c.Argon(s, "server", "set", other.Name, "--data-address", "none")
		return nil
	})
	if out := c.Argon(s, "server", "show", other.Name); strings.Contains(out, other.DataAddress) {
		t.Errorf("server show still contains %s:\n%s", other.DataAddress, out)
	}
}
