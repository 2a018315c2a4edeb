package bootcheck

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/sandbox/diskfs"
)

// guest is a script that creates a disk with /boot and / partitions. Its initramfs starts with a
// microcode archive.
const guest = `PATH=$PATH:/usr/sbin
mkdir -p root/etc/network boot/grub early main
printf '%s / ext4 defaults\n#/dev/hdb /old\n/dev/hdc /cdrom auto noauto\n' "$1" >root/etc/fstab
printf ' linux /vmlinuz root=%s\n linux /other root=/dev/hdd1\n' "$1" >boot/grub/grub.cfg
echo "iface $2 inet dhcp" >root/etc/network/interfaces
touch boot/vmlinuz-4.9 boot/vmlinuz-4.19 early/microcode
printf 'CONFIG_VIRTIO_PCI=y\nCONFIG_VIRTIO_BLK=m\n' >boot/config-4.19
echo code >main/$3.ko.xz
(cd early; find . | cpio -o -H newc; cd ../main; find . | cpio -o -H newc | $4) >boot/initrd.img-4.19
truncate -s 12M disk
printf '2048,8192\n,\n' | sfdisk -q disk
mkfs.ext2 -qF -d boot -E offset=1048576 disk 4M
mkfs.ext4 -qF -d root -E offset=5242880 disk 6M
`

func needFUSE(t *testing.T) {
	t.Helper()
	if f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0); err != nil || f.Close() != nil || os.Geteuid() != 0 {
		t.Skip("needs root and FUSE")
	}
}

// The FUSE file system that exposes the disks must unmount even if a new mount namespace was
// created during the inspection. Such a namespace holds a copy of the mount.
func TestUnmountWithOtherNamespace(t *testing.T) {
	needFUSE(t)
	_, unmount, err := diskfs.Mount(0, nil)
	if err != nil {
		t.Fatal(err)
	}
	container := exec.Command("sleep", "3600")
	container.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	err = container.Start()
	if unmount(); err != nil {
		t.Fatal(err)
	}
	_, _ = container.Process.Kill(), container.Wait()
}

// describe returns the text of each hint, followed by the name and argument of each of the hint's
// suggested fixes.
func describe(hints []*argonv1.Hint) (lines []string) {
	for _, h := range hints {
		line := h.GetText()
		for _, r := range h.GetRemedies() {
			line += " " + r.GetName() + " " + r.GetArgument()
		}
		lines = append(lines, line)
	}
	return lines
}

// buildDisk runs a shell script that creates the file "disk", and returns that file's content.
func buildDisk(t *testing.T, script string, args ...string) *io.SectionReader {
	t.Helper()
	cmd := exec.Command("sh", append([]string{"-ec", script, "sh"}, args...)...)
	cmd.Dir = t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	disk, err := os.ReadFile(filepath.Join(cmd.Dir, "disk"))
	if err != nil {
		t.Fatal(err)
	}
	return io.NewSectionReader(bytes.NewReader(disk), 0, int64(len(disk)))
}

func TestInspect(t *testing.T) {
	needFUSE(t)
	for _, c := range []struct {
		guest, bus string
		want       []string
	}{
		{"UUID=1 eth0 virtio_blk gzip", "virtio", nil},
		{"UUID=1 eth0 ahci base64", "virtio", nil}, // an unreadable initramfs is not reported as lacking a driver
		{"UUID=1 eno1 ahci xz", "virtio", []string{"Linux 4.19 nor", "m hardware=modern", "interfaces refers to NIC eno1"}},
		{"/dev/sda2 eth0 ata_piix cat", "virtio", []string{"driver", "fstab refers to /dev/sda2", "grub.cfg refers to /dev/sda2", "disk-bus=ide"}},
		{"/dev/sda2 eth0 ata_piix gzip", "ide", nil},
		{"UUID=1 eth0 mptspi gzip", "sata", []string{"driver", "no supported hardware"}},
	} {
		r, err := NewChecker().Inspect(t.Context(), []*io.SectionReader{buildDisk(t, guest, strings.Fields(c.guest)...)})
		got := describe(r.Advice("m", c.bus))
		if err != nil || len(got) != len(c.want) {
			t.Fatalf("%s on %s: %q, %v", c.guest, c.bus, got, err)
		}
		for i, want := range c.want {
			if !strings.Contains(got[i], want) {
				t.Errorf("%s on %s: %q, want %q", c.guest, c.bus, got[i], want)
			}
		}
	}
}

// FuzzInspect uses the fuzz input as the content of every guest file and directory listing, and
// checks that the resulting advice contains no terminal control characters.
func FuzzInspect(f *testing.F) {
	f.Add("/dev/sda1 / vmlinuz-1 initrd-1 eno1 \x1b[2J")
	f.Add("070701" + strings.Repeat("00000008", 13) + "ahci.ko\x00 vmlinuz-1 initrd-1")
	f.Fuzz(func(t *testing.T, text string) {
		d := dir{run: func(read func(io.Reader) error, _ ...string) error { return read(strings.NewReader(text)) }}
		if advice := strings.Join(describe(inspect([]dir{d}).Advice("m", "virtio")), ""); strings.ContainsAny(advice, "\x1b\r\n") {
			t.Errorf("%q", advice)
		}
	})
}
