package e2e_test

import (
	"fmt"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// A machine with UEFI and Secure Boot boots a signed operating system. The guest stores values in
// the firmware and in the TPM. Those values must survive a migration and a server failure, and must
// be restored with a checkpoint and from a backup.
func TestUEFI(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 3})
	s := c.S(1)
	c.Argon(s, "image", "import", "uefi", harness.UEFIImage(t))
	c.Argon(s, "machine", "create", machine, "--image", "uefi", "--replicas", "3", "--secure-boot", "on", "--tpm", "on",
		"--memory", "320MiB", "--publish", "8080:80", "--on", "s1")
	w := c.Watch(port, c.Servers()...)
	asked := 0
	says := func(command, want string) {
		t.Helper()
		asked++
		con := c.Console(s, machine)
		con.Send(fmt.Sprintf("echo answer-$((%d))=$(%s)=\n", asked, command))
		if got := con.Find(fmt.Sprintf(`answer-%d=([^=]*)=`, asked))[1]; got != want {
			t.Fatalf("%s: %q, want %q\n%s", command, got, want, con.Output())
		}
	}
	const variables = "/sys/firmware/efi/efivars"
	booted := func() {
		t.Helper()
		awaitCount(c, w, 5)
		says("mount -t efivarfs e "+variables+"; od -An -tu1 "+variables+"/SecureBoot-*", " 6 0 0 0 1") // four attribute bytes, then 1 for "Secure Boot enabled"
	}
	const recall = "tpm2 nvread -C o -s 1 1; efibootmgr | grep -o :kept. | sort"
	remember := func(n string) {
		t.Helper()
		says("printf "+n+" | tpm2 nvwrite -C o -i- 1 && efibootmgr -q -C -d /dev/vda -b 100"+n+" -L :kept"+n+" && echo done", "done")
	}
	booted()
	says("tpm2 nvdefine -Q -C o -s 1 1 && echo done", "done")
	remember("1")
	c.Migrate(s, machine, c.S(2))
	says(recall, "1:kept1")
	c.Argon(s, "machine", "checkpoint", machine, "--name", "then")
	for _, volume := range []string{machine, machine + "-tpm", machine + "-secure-firmware"} {
		c.Healthy(s, volume)
	}
	remember("2")
	boot := lastBoot(t, w)
	must(t, c.S(2).Kill(t.Context()))
	c.Eventually("the guest boots again", func() bool {
		now, _ := w.Last()
		return now.Boot != boot
	})
	booted()
	says(recall, "2:kept1 :kept2")

	w.Stop() // stop watching, because resuming from the checkpoint also rewinds the counter
	must(t, c.S(2).Start(t.Context()))
	c.Alive(s, c.S(2))
	c.Argon(s, "machine", "stop", machine, "--force")
	c.Argon(s, "machine", "resume", machine, "--from", "then")
	says(recall, "1:kept1")

	c.NewBackupTarget()
	c.Argon(s, "backup", "create", "machine/"+machine)
	remember("3")
	c.Argon(s, "machine", "stop", machine, "--force")
	c.Argon(s, "backup", "restore", "machine/"+machine, "--replace")
	w = c.Watch(port, c.Servers()...)
	booted()
	says(recall, "1:kept1")
}
