package setup

import (
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/runc"
)

// This file derives the OCI runtime configuration for runc from a container's Spec.

// The masked and read-only paths in /proc and /sys are the same as Docker's.
var (
	masked = []string{
		"/proc/acpi", "/proc/asound", "/proc/interrupts", "/proc/kcore", "/proc/keys",
		"/proc/latency_stats", "/proc/sched_debug", "/proc/scsi", "/proc/timer_list",
		"/proc/timer_stats", "/sys/devices/virtual/powercap", "/sys/firmware",
	}
	readOnly = []string{"/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"}
)

// bundle stages the mounts that the runtime options need, and returns the configuration for runc.
// ns is the result of openUserNamespace.
func (k *creator) bundle(mounts *mounts, files []container.Mount, ns *os.File) (*specs.Spec, error) {
	tmpfs, err := k.placeTmpfs()
	if err != nil {
		return nil, err
	}
	if files, err = placeInShares(mounts.shares, files); err != nil {
		return nil, err
	}
	b, err := baseBundle(&k.spec, runc.Root, k.users, k.user, slices.Concat(mounts.placed, mounts.shares, tmpfs, files))
	if err != nil {
		return nil, err
	}
	for _, t := range k.spec.Tmpfs {
		if t.ReadOnly { // runc applies this after it has created the mount points inside the tmpfs.
			b.Linux.ReadonlyPaths = append(slices.Clip(b.Linux.ReadonlyPaths), t.Path)
		}
	}
	if !k.spec.UsesHostIDs() {
		if err := mountUserNamespace(ns); err != nil {
			return nil, err
		}
		b.Linux.Namespaces[slices.IndexFunc(b.Linux.Namespaces, isUserNamespace)].Path = userNamespaceFile
	}
	if k.spec.FileServer {
		if b.Linux.Devices, err = mounts.devices(); err != nil {
			return nil, err
		}
	}
	return b, errors.Join(k.addDevices(b), k.addInit(b), k.addFileTool(b), k.addRlimits(b))
}

func isUserNamespace(n specs.LinuxNamespace) bool { return n.Type == specs.UserNamespace }

// baseBundle returns the part of runc's configuration that needs no changes to the host.
// The container's root file system must already be
// mounted at the given root path, and the source of each mount must be mounted too. runc creates the working directory while it
// has those sources open, so a symlink to /proc/self/fd/N/.. would lead from a plain directory to its parent on the host.
func baseBundle(s *container.Spec, root string, u runc.Users, who specs.User, mounts []container.Mount) (*specs.Spec, error) {
	all, err := resolveTargets(root, systemMounts(s.ShmBytes), append(tmpMounts(s), ownMounts(withoutNeedless(s, root, mounts))...))
	if err != nil {
		return nil, err
	}
	ids := u.Mappings()
	b := &specs.Spec{
		Version:  "1.0.2",
		Root:     &specs.Root{Path: root, Readonly: s.ReadOnly},
		Hostname: s.NodeName(),
		Process:  runc.Process(runc.Command{Args: s.Args, Env: s.Env, WorkDir: s.WorkDir, Terminal: s.Terminal}, who, &s.Options),
		Mounts:   all,
		Linux: &specs.Linux{
			UIDMappings: ids, GIDMappings: ids, MaskedPaths: masked, ReadonlyPaths: readOnly,
			// The container shares the shim's network namespace, and its cgroup and limits.
			Namespaces: []specs.LinuxNamespace{
				{Type: specs.UserNamespace},
				{Type: specs.PIDNamespace},
				{Type: specs.MountNamespace},
				{Type: specs.IPCNamespace},
				{Type: specs.UTSNamespace},
				{Type: specs.CgroupNamespace},
			},
		},
	}
	if s.UsesHostIDs() {
		if err := protectProc(b); err != nil {
			return nil, err
		}
		if len(s.Devices) == 0 { // The libraries of a GPU look for it on the PCI bus.
			b.Linux.MaskedPaths = append(b.Linux.MaskedPaths, hardwareDirs("/sys")...)
		}
	}
	if s.FileServer {
		grantFileServer(b)
	}
	if b.Linux.Seccomp, err = seccomp.GetDefaultProfile(b); err != nil {
		return nil, err
	}
	if s.System {
		allowSandboxes(b)
	}
	return b, nil
}

// protectProc restricts /proc for a container whose root is user 0 on the host. That user owns the
// files there, so it could read kernel addresses, and change the files' modes for the whole host.
func protectProc(b *specs.Spec) error {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return err
	}
	b.Linux.MaskedPaths, b.Linux.ReadonlyPaths = slices.Clone(masked), slices.Clone(readOnly)
	for _, e := range entries {
		at := "/proc/" + e.Name()
		info, err := e.Info()
		switch isProcess := strings.Trim(e.Name(), "0123456789") == ""; {
		case err != nil, isProcess, e.Type() == os.ModeSymlink, slices.Contains(masked, at), slices.Contains(readOnly, at):
		case info.Mode()&0o004 == 0:
			b.Linux.MaskedPaths = append(b.Linux.MaskedPaths, at)
		default:
			b.Linux.ReadonlyPaths = append(b.Linux.ReadonlyPaths, at)
		}
	}
	return nil
}

// hardwareDirs returns the directories of sysfs in which user 0 can read serial numbers and the memory of PCI devices.
func hardwareDirs(sysfs string) []string {
	dirs := []string{sysfs + "/devices/virtual/dmi"}
	devices, _ := filepath.Glob(sysfs + "/bus/pci/devices/*") // fails only for an invalid pattern
	for _, device := range devices {
		resolved, err := filepath.EvalSymlinks(device) // fails if the device has just been removed
		if bus := path.Dir(resolved); err == nil && strings.HasPrefix(path.Base(bus), "pci") && !slices.Contains(dirs, bus) {
			dirs = append(dirs, bus)
		}
	}
	return dirs
}

// grantFileServer gives a container the privileges of an NFS server. Such a server acts as each
// client's user, and calls open_by_handle_at(2), which works only in the host's user namespace.
func grantFileServer(b *specs.Spec) {
	b.Linux.UIDMappings, b.Linux.GIDMappings = nil, nil
	b.Linux.Namespaces = slices.DeleteFunc(b.Linux.Namespaces, isUserNamespace)
	b.Process.NoNewPrivileges = true
	granted := []string{
		"CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_DAC_READ_SEARCH", "CAP_FOWNER", "CAP_FSETID", "CAP_SETGID", "CAP_SETUID",
		"CAP_NET_ADMIN", // for the firewall in the container's network namespace
	}
	b.Process.Capabilities = &specs.LinuxCapabilities{Bounding: granted, Permitted: granted, Effective: granted}
}

// systemMounts returns the mounts that every container has.
func systemMounts(shmBytes uint64) []specs.Mount {
	return []specs.Mount{
		mount("/proc", "proc", "proc", "nosuid,noexec,nodev"),
		mount("/dev", "tmpfs", "tmpfs", "nosuid,strictatime,mode=755,size=65536k"),
		// all containers share kernel.pty.max
		mount("/dev/pts", "devpts", "devpts", "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5,max=256"),
		mount("/dev/shm", "tmpfs", "tmpfs", fmt.Sprintf("nosuid,noexec,nodev,mode=1777,size=%d", shmBytes)),
		mount("/dev/mqueue", "mqueue", "mqueue", "nosuid,noexec,nodev"),
		mount("/sys", "bind", sysfsDir, "bind,nosuid,noexec,nodev,ro"),
		mount(cgroupDir, "bind", ownCgroupsDir, "rbind"),
	}
}

// tmpMounts returns a tmpfs for /tmp if the container's root is read-only.
func tmpMounts(s *container.Spec) []specs.Mount {
	if !s.ReadOnly {
		return nil
	}
	return []specs.Mount{mount("/tmp", "tmpfs", "tmpfs", "nosuid,nodev,mode=1777,size=65536k")}
}

func mount(at, kind, source, options string) specs.Mount {
	return specs.Mount{Destination: at, Type: kind, Source: source, Options: strings.Split(options, ",")}
}

// ownMounts returns the container's own bind mounts.
func ownMounts(mounts []container.Mount) []specs.Mount {
	list := make([]specs.Mount, len(mounts))
	for i, m := range mounts {
		// Pass only the "rbind" option. The other mount flags were set when the source was mounted,
		// and cannot be cleared here.
		list[i] = specs.Mount{Destination: path.Clean(m.Target), Type: "bind", Source: m.Source, Options: []string{"rbind"}}
	}
	return list
}
