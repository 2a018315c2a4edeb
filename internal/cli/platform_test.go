package cli

import (
	"strings"
	"testing"
)

func TestPlatformErrors(t *testing.T) {
	a := newApplyTester(t)
	a.argon("", "machine", "create", "direct", "--image", "debian", "--kernel", "kernel", "--initrd", "initrd", "--stopped")
	before := a.argon("", "volume", "ls", "-o", "json")
	const create = "machine create new --image debian "
	for command, want := range map[string]string{
		create + "--hypervisor xen":                 "no available server has Xen with support for mode hvm",
		create + "--hypervisor xen --tpm on":        "machines on Xen do not support a TPM",
		create + "--xen-mode pv --disk-iops 100":    "machines on Xen do not support disk limits",
		create + "--xen-mode pv --network user":     "user-mode networking",
		create + "--hypervisor xen --arch arm64":    "architectures other than x86-64",
		create + "--acceleration xen":               "invalid acceleration",
		create + "--arch s390x":                     "no available server has the emulator for s390x",
		create + "--arch aarch64 --firmware bios":   "aarch64 machines boot with UEFI",
		create + "--arch riscv64 --hardware legacy": "riscv64 machines do not support hardware profiles",
		create + "--arch ppc64el --memory 300":      "multiple of 256 MiB",
		create + "--arch sparc64 --cpus 2":          "too many vCPUs for sparc64",
		create + "--arch hppa --floppy debian":      "floppy drive",
		create + "--arch vax":                       "want x86-64, aarch64",
		create + "--cmdline quiet":                  "requires --kernel",
		create + "--kernel initrd":                  "--format kernel",
		"machine create new --image kernel":         "not a disk image",
		"machine set direct --arch arm64":           "cannot be changed",
		"image rm initrd":                           "is used by machine direct",
	} {
		if r := runArgon(a.dir, "", strings.Fields(command)...); r.code == 0 || !strings.Contains(r.err, want) {
			t.Errorf("%s: exit status %d, %q, want %q", command, r.code, r.err, want)
		}
	}
	if after := a.argon("", "volume", "ls", "-o", "json"); strings.Count(after, `"meta"`) != strings.Count(before, `"meta"`) {
		t.Errorf("a refused command has left a volume:\n%s", after)
	}
}
