// Package udev keeps udev from probing the block devices that hold the data of workloads.
//
// udev acts as root on the signatures that it finds. It activates RAID arrays and LVM volumes, and creates the links through
// which the host mounts its own file systems. Even an unprivileged process can put a RAID superblock at the end of a volume, and
// the array's name can make systemd start any unit.
package udev

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/google/renameio/v2"
)

// Untrusted starts the name of each file that backs a loop device with a workload's data.
const Untrusted = "argon-untrusted-"

// RunDir exists while udev runs. It does not survive a reboot, and neither do the devices.
const RunDir = "/run/udev"

// The rules cover all NBD devices, because the kernel announces a device before it publishes the device's owner.
const rules = `# Argon wrote this file. These devices hold the data of workloads, which the host must not probe.
SUBSYSTEM!="block", GOTO="argon_end"
KERNEL=="nbd*", GOTO="argon_ignore"
KERNEL=="loop*", ATTR{loop/backing_file}=="*/` + Untrusted + `*", GOTO="argon_ignore"
GOTO="argon_end"
LABEL="argon_ignore"
ENV{UDEV_DISABLE_PERSISTENT_STORAGE_RULES_FLAG}="1", ENV{DM_UDEV_DISABLE_OTHER_RULES_FLAG}="1", OPTIONS:="nowatch"
LABEL="argon_end"
`

const reloadTimeout = 10 * time.Second

// InstallRules writes the rules below runDir, which is RunDir except in tests. It needs root. It does nothing on a host
// without udev.
func InstallRules(ctx context.Context, runDir string) error {
	dir := filepath.Join(runDir, "rules.d")
	if err := os.Mkdir(dir, 0o755); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	path := filepath.Join(dir, "59-argon.rules")
	if old, _ := os.ReadFile(path); string(old) == rules {
		return nil
	}
	if err := renameio.WriteFile(path, []byte(rules), 0o644); err != nil {
		return fmt.Errorf("install udev rules: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	_ = exec.CommandContext(ctx, "udevadm", "control", "--reload").Run() // Otherwise udev notices the file within three seconds.
	return nil
}
