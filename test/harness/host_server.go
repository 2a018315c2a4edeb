package harness

import (
	"bytes"
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
)

// joinScript starts a server on an emulated host and adds it to a cluster. The data directory is on
// ext4, because images need ID-mapped mounts, which tmpfs does not support.
const joinScript = `set -e
mount -o remount,size=4g /
mkdir -p /etc /run /var/lib
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
hostname %[1]s
truncate -s 8G /disk
mkfs.ext4 -q /disk
mount -o loop /disk /var/lib
ip link set eth0 up
ip address add %[2]s/24 dev eth0
%[4]s
argon server --address %[2]s &
until argon status 2>&1 | grep -q unconfigured; do sleep 1; done
argon join %[3]s
echo the server has joined
wait
`

// Join runs an Argon server on the host until the test ends, and adds it to a cluster that has
// network namespaces. The flags are passed to `argon join`. The result cuts the host's power.
func (h DebianHost) Join(c *Cluster, name string, flags ...string) (powerOff func()) {
	t := c.T
	t.Helper()
	address, err := c.AddTap(t.Context(), name, h.Index)
	if err != nil {
		t.Fatal(err)
	}
	token := regexp.MustCompile(`argon1\.\S+`).FindString(c.Argon(c.S(1), "token", "create"))
	h.RealTime = true
	h.Programs = append([]string{Binary(t), "mkfs.ext4"}, h.Programs...)
	h.Modules = append([]string{"virtio_pci", "virtio_net"}, h.Modules...)
	script := fmt.Sprintf(joinScript, name, address, strings.Join(append([]string{c.S(1).Address, token}, flags...), " "), h.Setup)
	nic := []string{
		"-nic", fmt.Sprintf("tap,model=virtio-net-pci,script=no,downscript=no,ifname=%s,mac=52:54:00:12:35:%02x",
			name, h.Index),
	}
	ctx, powerOff := context.WithCancel(t.Context())
	cmd, out := exec.CommandContext(ctx, hostEmulator, slices.Concat(h.arguments(t, script), nic)...), &Buffer{}
	cmd.Stdout, cmd.Stderr = out, out
	if err := c.AtClients(cmd.Start); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Wait() // The test's context has killed the emulator.
		if log := out.Bytes(); t.Failed() {
			t.Logf("%s (%s), console tail:\n%s", name, address, log[max(0, len(log)-6000):])
		}
	})
	c.Eventually("server "+name+" has joined", func() bool {
		if bytes.Contains(out.Bytes(), []byte(scriptEnded)) {
			t.Fatalf("server %s failed to join", name)
		}
		return bytes.Contains(out.Bytes(), []byte("the server has joined"))
	})
	return powerOff
}
