package e2e_test

import (
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/test/harness"
)

// TestMultiDiskSnapshotConsistency checks that snapshots and checkpoints are consistent across disks. The
// guest writes each number durably to its first disk and then to its second, so the second disk
// must hold the same number as the first, or the previous one.
func TestMultiDiskSnapshotConsistency(t *testing.T) {
	t.Parallel()
	enableLiveSave(t)
	c := harness.Up(t, devcluster.Options{Servers: 2})
	s := c.S(1)
	c.Argon(s, "image", "import", "tiny", harness.TinyImage(t))
	c.Argon(s, "volume", "create", "second", "--size", "1MiB")
	c.Healthy(s, "second")
	c.Argon(s, "machine", "create", machine, "--image", "tiny", "--volume", "second", "--memory", "128MiB")
	c.Running(s, machine)
	con := c.Console(s, machine)
	con.Expect("count 1")
	con.Send(`put() { printf '%-511s\n' $1 | dd of=$2 bs=512 seek=$3 conv=fsync,notrunc 2>/dev/null; }
n=0; while :; do n=$((n+1)); put $n /dev/vda2 40; put $n /dev/vdb 0; [ $((n % 5)) = 0 ] && echo written $n; done &
`)

	const times = 3
	last := 0
	for i := range times {
		con.Expect(fmt.Sprintf("written %d", 5*(i+1)))
		taken, first, second := fmt.Sprintf("group-%d", i), fmt.Sprintf("first-%d", i), fmt.Sprintf("second-%d", i)
		c.Argon(s, "machine", "snapshot", machine, taken)
		c.Argon(s, "volume", "create", first, "--snapshot", machine+"/"+taken)
		c.Argon(s, "volume", "create", second, "--snapshot", "second/"+taken)
		last = checkDiskPair(t, c, first, second, last)
	}
	c.Argon(s, "machine", "checkpoint", machine, "--name", "then")
	c.Argon(s, "machine", "clone", machine, "twin", "--checkpoint", "then")
	c.Running(s, "twin")
	c.Argon(s, "machine", "rm", "twin", "--force", "--keep-volumes")
	c.Argon(s, "machine", "rm", machine, "--force", "--keep-volumes", "--yes")
	// The clone kept running after the checkpoint, so the numbers on its two disks are higher. They
	// must still be consistent with each other.
	checkDiskPair(t, c, "twin", "twin-1", last)
}

// checkDiskPair checks the numbers that the guest wrote to two disks, and returns the number on the
// first.
func checkDiskPair(t *testing.T, c *harness.Cluster, first, second string, after int) int {
	t.Helper()
	a, b := connectVolume(c, c.S(1), first), connectVolume(c, c.S(1), second)
	defer a.disconnect()
	defer b.disconnect()
	table := sector(t, a.Client, 0)
	const partition = 446 + 16 // the second partition entry
	n := number(t, a.Client, int64(binary.LittleEndian.Uint32(table[partition+8:]))+40)
	m := number(t, b.Client, 0)
	if n < m || n-m > 1 || n < after {
		t.Errorf("first disk has %d, second disk has %d; the first previously had %d", n, m, after)
	}
	t.Logf("first disk has %d, second disk has %d", n, m)
	return n
}

func sector(t *testing.T, client *nbdclient.Client, at int64) []byte {
	t.Helper()
	data := make([]byte, 512)
	_, err := client.ReadAt(data, at*512)
	must(t, err)
	return data
}

func number(t *testing.T, client *nbdclient.Client, at int64) int {
	t.Helper()
	n, err := strconv.Atoi(strings.TrimSpace(string(sector(t, client, at))))
	must(t, err)
	return n
}
