// Package install sets up a host to run a server. It installs the binary, the systemd unit, QEMU
// and the kernel settings, as the Debian package does (scripts/release).
//
// The package only writes files, installs packages and starts units. It knows nothing about
// clusters; internal/cli creates or joins one once the server is running.
package install

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
)

// Unit is the systemd unit for the server. It runs the binary at [BinaryPath].
//
//go:embed argon.service
var Unit string

// Sysctl holds the kernel settings.
//
//go:embed argon.sysctl.conf
var Sysctl string

// Installation paths.
const (
	BinaryPath     = "/usr/local/bin/argon"
	unitFile       = "/etc/systemd/system/argon.service"
	sysctlFile     = "/etc/sysctl.d/60-argon.conf"
	completionFile = "/usr/local/share/bash-completion/completions/argon"
	// systemdRunning exists if systemd is the running init system; see sd_booted(3).
	systemdRunning = "/run/systemd/system"
)

// Architectures maps each supported GOARCH to its uname machine name.
var Architectures = map[string]string{"amd64": "x86_64", "arm64": "aarch64"}

// Files lists every path that Run creates, directly or through systemd. The executable is first.
var Files = []string{BinaryPath, unitFile, sysctlFile, completionFile, "/etc/systemd/system/multi-user.target.wants/argon.service"}

// packagedUnits lists the paths at which the Debian package installs the unit. If one exists, the
// package has installed the other files too.
var packagedUnits = []string{"/usr/lib/systemd/system/argon.service", "/lib/systemd/system/argon.service"}

// Dependency is a required file and the Debian package that provides it. The file is the name of an
// executable, or an absolute glob pattern for a plugin.
type Dependency struct{ File, Package string }

var (
	baseDependencies = []Dependency{{"ip", "iproute2"}}
	// workloadDependencies are required to run machines, apps and shares.
	workloadDependencies = []Dependency{
		{"qemu-img", "qemu-utils"},
		{"runc", "runc"},
		{"catatonit", "catatonit"},
		{"mkfs.ext4", "e2fsprogs"},
		{"mkfs.xfs", "xfsprogs"},
		{"ganesha.nfsd", ganeshaPackage},
	}
	// optionalDependencies provide a TPM, disk health, the restore of files from file systems that only GRUB reads,
	// and encrypted disks.
	optionalDependencies = []Dependency{
		{"swtpm", "swtpm"}, {"smartctl", "smartmontools"}, {"grub-fstest", "grub-common"}, cryptsetupDependency,
	}
	// uefiDependencies is for x86-64 hosts. Machines of other architectures cannot boot without their firmware.
	uefiDependencies       = []Dependency{{"/usr/share/OVMF/OVMF_CODE*.fd", "ovmf"}}
	cephClientDependencies = []Dependency{
		{"rbd", "ceph-common"},
		{"ceph-fuse", "ceph-fuse"},
		{"/usr/lib/*/qemu/block-rbd.so", "qemu-block-extra"},
		{"/usr/lib/*/ganesha/libfsalceph.so", "nfs-ganesha-ceph"},
	}
	cephServerDependencies = []Dependency{
		{"ceph-mon", "ceph-mon"}, {"ceph-mgr", "ceph-mgr"}, {"ceph-osd", "ceph-osd"}, {"ceph-mds", "ceph-mds"},
	}
)

// ganeshaPackage is NFS-Ganesha's VFS backend, which depends on NFS-Ganesha.
const ganeshaPackage = "nfs-ganesha-vfs"

// Options configures Run.
type Options struct {
	// Witness indicates that the server runs no machines or apps, and so needs neither QEMU nor
	// runc.
	Witness bool
	// Minimal omits the packages for UEFI, TPM, disk health, disk encryption and file restore.
	Minimal bool
	// CephClient adds the packages for volumes and shares in Ceph, and CephServer adds Ceph's daemons.
	CephClient, CephServer bool
	// Emulators lists the QEMU executables and firmware to install, including those for the host's
	// own architecture.
	Emulators []Dependency
	// Xen makes the host boot as a Xen dom0.
	Xen bool
	// Encryption, if not nil, puts the data directory on an encrypted device.
	Encryption *Encryption
	// Completion is the bash completion script.
	Completion string
	// Progress is called with a one-line message for each step.
	Progress func(line string)
	// Output receives the output of failed commands, such as the package manager.
	Output io.Writer

	// root is prefixed to every host path. Only tests set it.
	root string
}

// Run installs the currently running executable and starts it as a service. It requires root. Run
// is idempotent, so it can be repeated after a failure. It can also be repeated with a newer
// executable, which replaces the running daemon without stopping machines.
//
// The boolean result reports whether the service is running. If systemd is not running, as in a
// chroot, the service starts at the next boot.
func Run(ctx context.Context, o Options) (started bool, err error) {
	if os.Geteuid() != 0 {
		return false, errors.New("install: root privileges required; use sudo")
	}
	if _, err := exec.LookPath("systemctl"); err != nil {
		return false, errors.New("install: no systemd on this host; configure your init system to run `argon server`")
	}
	if o.Xen && !o.installed(Dependency{File: "update-grub"}) {
		return false, errors.New("install: Xen requires a host that boots with GRUB, and update-grub was not found")
	}
	if err := o.installDependencies(ctx); err != nil {
		return false, err
	}
	if o.Xen {
		if err := o.prepareXen(ctx); err != nil {
			return false, fmt.Errorf("install: set up Xen: %w", err)
		}
	}
	if o.Encryption != nil {
		if err := o.encrypt(ctx); err != nil {
			return false, fmt.Errorf("install: encrypt the data directory: %w", err)
		}
	}
	changed, err := o.putFiles(ctx)
	if err != nil {
		return false, err
	}
	if started, err = o.start(ctx, changed); err != nil {
		return false, fmt.Errorf("install: %w", err)
	}
	return started, nil
}

// installed reports whether the host has a dependency.
func (o Options) installed(d Dependency) bool {
	if filepath.IsAbs(d.File) {
		found, _ := filepath.Glob(o.root + d.File) // The patterns are constant and valid.
		return len(found) > 0
	}
	_, err := exec.LookPath(d.File)
	return err == nil
}

func (o Options) exists(path string) bool {
	_, err := os.Stat(o.root + path)
	return err == nil
}

// packaged reports whether Argon's Debian package is installed.
func (o Options) packaged() bool { return slices.ContainsFunc(packagedUnits, o.exists) }

// dependencies returns the files that the server needs.
func (o Options) dependencies() (required, optional []Dependency) {
	required = baseDependencies
	if !o.Witness {
		required = slices.Concat(required, o.Emulators, workloadDependencies)
	}
	if o.Xen {
		required = slices.Concat(required, xenDependencies)
	}
	if o.Encryption != nil {
		required = slices.Concat(required, encryptionDependencies)
	}
	if o.CephClient {
		required = slices.Concat(required, cephClientDependencies)
	}
	if o.CephServer {
		required = slices.Concat(required, cephServerDependencies)
	}
	switch {
	case o.Witness || o.Minimal:
		return required, nil
	case runtime.GOARCH == "amd64":
		return required, slices.Concat(uefiDependencies, optionalDependencies)
	}
	return required, optionalDependencies
}

// missing returns the packages of the dependencies that the host lacks.
func (o Options) missing(needs []Dependency) (packages []string) {
	for _, n := range needs {
		if !o.installed(n) && !slices.Contains(packages, n.Package) {
			packages = append(packages, n.Package)
		}
	}
	return packages
}

// installDependencies installs any missing executables that the server needs.
func (o Options) installDependencies(ctx context.Context) error {
	required, optional := o.dependencies()
	missing := o.missing(slices.Concat(required, optional))
	if len(missing) == 0 {
		return nil
	}
	list := strings.Join(missing, " ")
	if _, err := exec.LookPath("apt-get"); err != nil {
		advice := "apt-get not found; install the equivalents of these Debian packages: " + list
		if len(o.missing(required)) > 0 {
			return errors.New("install: " + advice)
		}
		o.Progress("for optional features: " + advice) // Other distributions use other paths, so they may be installed.
		return nil
	}
	unneeded := []string{"nfs-ganesha.service"}
	if !o.installed(Dependency{File: "rpcbind"}) {
		unneeded = append(unneeded, "rpcbind.socket", "rpcbind.service")
	}
	o.Progress("installing " + list)
	for _, args := range [][]string{{"update"}, append([]string{"install", "--yes", "--no-install-recommends"}, missing...)} {
		cmd := exec.CommandContext(ctx, "apt-get", args...)
		cmd.Env = append(os.Environ(), "DEBIAN_FRONTEND=noninteractive")
		if err := o.run(cmd); err != nil {
			return fmt.Errorf("install packages %s: %w", list, err)
		}
	}
	if !slices.Contains(missing, ganeshaPackage) {
		return nil
	}
	// The package starts an NFS server and rpcbind on the host. Argon runs its own server for each share.
	if err := o.run(exec.CommandContext(ctx, "systemctl", append([]string{"disable", "--now"}, unneeded...)...)); err != nil {
		o.Progress(fmt.Sprintf("failed to disable %s, which Argon does not need: %v", strings.Join(unneeded, ", "), err))
	}
	return nil
}

// putFiles writes the binary, unit and configuration files, unless a package has installed them.
func (o Options) putFiles(ctx context.Context) (changed bool, err error) {
	if o.packaged() {
		o.Progress("argon is installed as a package; keeping its binary and unit")
		return false, nil
	}
	program, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		return false, fmt.Errorf("install: read own executable: %w", err)
	}
	for _, f := range []struct {
		path    string
		content []byte
		mode    os.FileMode
	}{
		{BinaryPath, program, 0o755},
		{unitFile, []byte(Unit), 0o644},
		{sysctlFile, []byte(Sysctl), 0o644},
		{completionFile, []byte(o.Completion), 0o644},
	} {
		wrote, err := put(o.root+f.path, f.content, f.mode)
		if err != nil {
			return false, fmt.Errorf("install: %w", err)
		}
		if wrote {
			o.Progress("wrote " + f.path)
		}
		changed = changed || wrote
	}
	return changed, nil
}

// put atomically writes a file unless it already has the given content.
func put(path string, content []byte, mode os.FileMode) (wrote bool, err error) {
	if has, err := os.ReadFile(path); err == nil && bytes.Equal(has, content) {
		return false, nil
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return false, err
	}
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return false, err
	}
	defer os.Remove(f.Name())
	_, err = f.Write(content)
	if err := errors.Join(err, f.Chmod(mode), f.Sync(), f.Close()); err != nil {
		return false, err
	}
	return true, os.Rename(f.Name(), path)
}

// start enables and starts the service. A running server hands over to the new binary while its
// machines keep running.
func (o Options) start(ctx context.Context, changed bool) (started bool, err error) {
	if !o.exists(systemdRunning) {
		if err := o.systemctl(ctx, "enable", "argon"); err != nil {
			return false, err
		}
		o.Progress("systemd is not running; the server will start at the next boot")
		return false, nil
	}
	if changed {
		if err := o.systemctl(ctx, "daemon-reload"); err != nil {
			return false, err
		}
		if sysctl, err := exec.LookPath("sysctl"); err == nil {
			// Ignore a failure: in a container the sysctl settings cannot always be changed, and
			// the host's settings apply instead.
			_ = exec.CommandContext(ctx, sysctl, "--quiet", "--load", sysctlFile).Run()
		}
	}
	if err := o.systemctl(ctx, "enable", "argon"); err != nil {
		return false, err
	}
	verb := "start"
	if changed {
		verb = "reload-or-restart"
	}
	if err := o.systemctl(ctx, verb, "argon"); err != nil {
		return false, fmt.Errorf("%w; see `journalctl -u argon` for details", err)
	}
	return true, nil
}

func (o Options) systemctl(ctx context.Context, args ...string) error {
	if err := o.run(exec.CommandContext(ctx, "systemctl", args...)); err != nil {
		return fmt.Errorf("systemctl %s: %w", strings.Join(args, " "), err)
	}
	return nil
}

// run runs cmd and copies its output to o.Output if it fails.
func (o Options) run(cmd *exec.Cmd) error {
	var printed bytes.Buffer
	cmd.Stdout, cmd.Stderr = &printed, &printed
	err := cmd.Run()
	if err != nil {
		_, _ = printed.WriteTo(o.Output)
	}
	return err
}
