package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/luks"
)

// This file puts the data directory on a LUKS volume that systemd unlocks with the TPM at each boot.

const (
	dataDir = "/var/lib/argon"
	// mountUnit is generated from /etc/fstab. Unit requires it through RequiresMountsFor.
	mountUnit  = "var-lib-argon.mount"
	tpmDevice  = "/dev/tpmrm0"
	lockedText = "the data directory is encrypted, and is not unlocked: see `journalctl -b -u 'systemd-cryptsetup@*'`; " +
		"if the TPM or the Secure Boot settings have changed, run " +
		"`argon server install --encrypt /dev/disk/by-uuid/%s --recovery-key FILE`\n"
)

var (
	cryptsetupDependency   = Dependency{"cryptsetup", "cryptsetup-bin"}
	encryptionDependencies = []Dependency{
		cryptsetupDependency,
		{"systemd-cryptenroll", "systemd-cryptsetup"},
		{"tpm2_getcap", "tpm2-tools"}, // It depends on the libraries that systemd loads to use a TPM.
		{"mkfs.xfs", "xfsprogs"},
	}
)

// Encryption describes the device for an encrypted data directory.
type Encryption struct {
	// Device must be empty, or hold a data directory that Run has encrypted.
	Device string
	// RecoveryKey, if set, enrolls the TPM again. The key is then replaced.
	RecoveryKey luks.Key
	// Configured is set if the data directory belongs to a server of a cluster.
	Configured bool
	// ShowKey must show a new recovery key to the operator. There is no other copy.
	ShowKey func(luks.Key)
}

// encrypt mounts the encrypted device at the data directory, now and at each boot.
func (o Options) encrypt(ctx context.Context) (err error) {
	e := o.Encryption
	volume := luks.Probe(ctx, e.Device, luks.DataLabel)
	mounts, _ := os.ReadFile("/etc/fstab") // It need not exist.
	listed := volume != "" && strings.Contains(string(mounts), volume.Path())
	switch {
	case !o.exists(systemdRunning) || !o.exists(tpmDevice):
		return errors.New("this needs a running systemd and a TPM 2.0 at " + tpmDevice)
	case !listed && e.Configured:
		return errors.New("this server is already in a cluster: remove it, uninstall it with --delete-data, and install it again")
	case !listed && slices.Contains(strings.Fields(string(mounts)), dataDir):
		return fmt.Errorf("another device is set up for %s: to replace it, delete its lines in /etc/fstab and /etc/crypttab", dataDir)
	case volume == "" && e.RecoveryKey != "":
		return fmt.Errorf("%s holds no encrypted data directory, so a recovery key does not apply", e.Device)
	case volume == "":
		volume, err = o.formatData(ctx)
	case e.RecoveryKey != "":
		err = o.enrollAgain(ctx)
	}
	if err == nil && !listed {
		err = o.configureMount(ctx, volume)
	}
	if err != nil {
		return err
	}
	if err := o.systemctl(ctx, "start", mountUnit); err != nil {
		return cmp.Or(luks.CheckMounted(dataDir), err)
	}
	return os.Chmod(dataDir, 0o700)
}

// formatData creates the volume and its file system on an empty device, and closes the volume.
func (o Options) formatData(ctx context.Context) (luks.Volume, error) {
	device, volume, key := o.Encryption.Device, luks.NewVolume(), luks.NewKey()
	if err := checkEmpty(ctx, device); err != nil {
		return "", err
	}
	o.Progress("encrypting " + device)
	ctx = context.WithoutCancel(ctx) // The next attempt would take a partly prepared device for a locked one.
	if err := volume.Create(ctx, device, luks.DataLabel, key); err != nil {
		return "", err
	}
	err := o.run(exec.CommandContext(ctx, "mkfs.xfs", "-q", volume.Path()))
	if err == nil {
		o.Encryption.ShowKey(key) // The device must not become usable before the operator has the key.
		err = luks.EnrollTPM(ctx, device, key)
	}
	if err != nil {
		return "", errors.Join(err, volume.Destroy(ctx, device))
	}
	return volume, volume.Close(ctx)
}

// checkEmpty returns an error unless path is a block device without any signature. wipefs does not see that a device
// is in use, but cryptsetup does.
func checkEmpty(ctx context.Context, path string) error {
	if info, err := os.Stat(path); err != nil || info.Mode().Type() != fs.ModeDevice {
		return cmp.Or(err, fmt.Errorf("%s is not a block device", path))
	}
	out, err := exec.CommandContext(ctx, "wipefs", "--no-act", "--noheadings", "--output", "TYPE", path).Output()
	if err != nil {
		return fmt.Errorf("probe %s with wipefs: %w", path, err)
	}
	if found := strings.Fields(string(out)); len(found) > 0 {
		return fmt.Errorf("%s contains %s, and Argon formats only empty devices", path, found[0])
	}
	return nil
}

// enrollAgain replaces the TPM's key and the recovery key.
func (o Options) enrollAgain(ctx context.Context) error {
	e, next := o.Encryption, luks.NewKey()
	if err := luks.EnrollTPM(ctx, e.Device, e.RecoveryKey); err != nil {
		return err
	}
	e.ShowKey(next) // The operator must have the new key before the old one stops working.
	if err := luks.Rekey(ctx, e.Device, next.Or(e.RecoveryKey)); err != nil {
		return fmt.Errorf("replace the recovery key; keep both keys: %w", err)
	}
	return nil
}

// configureMount has systemd unlock and mount the volume. If that fails at a boot, the host starts without Argon.
func (o Options) configureMount(ctx context.Context, volume luks.Volume) error {
	_ = exec.CommandContext(ctx, "systemctl", "stop", "argon").Run() // The unit may not exist yet.
	if _, err := put(filepath.Join(dataDir, luks.LockedFile), fmt.Appendf(nil, lockedText, volume), 0o644); err != nil {
		return err
	}
	unlock := fmt.Sprintf("%s UUID=%s none tpm2-device=auto,headless,nofail\n", volume.Mapping(), volume)
	if err := addLine("/etc/crypttab", unlock); err != nil {
		return err
	}
	if err := addLine("/etc/fstab", fmt.Sprintf("%s %s xfs noatime,nofail 0 0\n", volume.Path(), dataDir)); err != nil {
		return err
	}
	unix.Sync()
	return o.systemctl(ctx, "daemon-reload")
}

// addLine appends a line to a file that lacks it.
func addLine(path, line string) error {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	text, err := io.ReadAll(f)
	if err == nil && !strings.Contains(string(text), line) {
		_, err = f.WriteString("\n" + line)
	}
	return errors.Join(err, f.Close())
}
