package apps

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/host/runopts"
	"github.com/argon-cluster/argon/internal/host/signals"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// This file validates the container options that correspond to flags of `docker run`.

// maxUTSName is the kernel's limit on host and domain names, and maxDNSName that of RFC 1035.
const maxUTSName, maxDNSName = 64, 253

var (
	// dnsName allows underscores, as Docker does.
	dnsName   = regexp.MustCompile(`^\w[\w-]*(\.\w[\w-]*)*\.?$`)
	dnsOption = regexp.MustCompile(`^[a-z][a-z0-9_-]{0,31}(:\d{1,5})?$`)
)

func checkRunOptions(is resource.Object, s *argonv1.AppSpec) error {
	c := s.GetTemplate().GetContainer()
	err := cmp.Or(
		checkProcess(c), checkDNS(c), checkShareIsolation(s.GetTemplate()), checkMountTargets(s),
		checkEach(c.GetSecrets(), func(use *argonv1.SecretRef) error { return checkWritableSecret(s, use) }),
		checkEach(c.GetCapabilities(), runopts.CheckAddCapability),
		checkEach(c.GetDropCapabilities(), runopts.CheckDropCapability),
		checkEach(c.GetAdditionalGroups(), func(g string) error { return machines.CheckAccount("group", g) }),
		checkEach(c.GetTmpfs(), checkTmpfs),
		checkEach(c.GetUlimits(), checkUlimit), checkUnique("ulimits", c.GetUlimits(), (*argonv1.Ulimit).GetName),
		checkEach(c.GetDevices(), checkDevice), checkUnique("devices", c.GetDevices(), deviceTarget),
		checkEach(slices.Sorted(maps.Keys(c.GetSysctls())), func(name string) error {
			return runopts.CheckSysctl(name, c.GetSysctls()[name])
		}),
	)
	if err != nil {
		return resource.Invalidf("%s: %w", is, err)
	}
	return nil
}

func checkEach[T any](list []T, check func(T) error) error {
	for _, entry := range list {
		if err := check(entry); err != nil {
			return err
		}
	}
	return nil
}

func checkUnique[T any](what string, list []T, key func(T) string) error {
	for i, entry := range list {
		if slices.ContainsFunc(list[:i], func(other T) bool { return key(other) == key(entry) }) {
			return fmt.Errorf("duplicate %s: %s", what, key(entry))
		}
	}
	return nil
}

func checkProcess(c *argonv1.Container) error {
	if _, err := signals.Number(c.GetStopSignal()); err != nil {
		return fmt.Errorf("invalid stop signal: %w", err)
	}
	if command := c.GetCommand(); len(command) > 1 && command[0] == "" {
		return errors.New("the command's executable is empty")
	}
	return machines.CheckUser(c.GetUser())
}

// checkShareIsolation rejects the options that are unsafe in a container with shares. Its root is
// user 0 on the host, and its network carries the host kernel's NFS traffic.
func checkShareIsolation(s *argonv1.MachineSpec) error {
	switch c := s.GetContainer(); {
	case len(s.GetShares()) == 0:
	case slices.Contains(c.GetCapabilities(), "SYS_ADMIN"): // could unmount the masks over /proc
		return errors.New("capability SYS_ADMIN cannot be combined with shares, because an app with shares uses the host's user IDs")
	case slices.Contains(c.GetCapabilities(), "NET_ADMIN"), slices.Contains(c.GetCapabilities(), "NET_RAW"):
		return errors.New("capabilities NET_ADMIN and NET_RAW cannot be combined with shares, because the app could forge NFS traffic")
	case slices.ContainsFunc(c.GetDevices(), (*argonv1.ContainerDevice).GetReadOnly):
		return errors.New("a read-only device cannot be combined with shares, because an app with shares uses the host's user IDs")
	}
	return nil
}

// checkHostNetwork rejects the settings that need a network namespace of the container's own.
func checkHostNetwork(is resource.Object, s *argonv1.MachineSpec) error {
	c, conflict := s.GetContainer(), ""
	switch {
	case len(s.GetNetworks()) > 0:
		conflict = "a network"
	case len(s.GetPorts()) > 0:
		conflict = "published ports"
	case s.GetLimits().GetNetworkBytesPerSecond() != 0:
		conflict = "a bandwidth limit"
	case slices.ContainsFunc(slices.Collect(maps.Keys(c.GetSysctls())), runopts.IsNetworkSysctl):
		conflict = "network sysctls"
	case slices.Contains(c.GetCapabilities(), "NET_ADMIN"), slices.Contains(c.GetCapabilities(), "NET_RAW"):
		conflict = "the capabilities NET_ADMIN and NET_RAW"
	default:
		return nil
	}
	return resource.Invalidf("%s: an app that uses the host network cannot have %s: remove one of the two", is, conflict)
}

// isUnderAny reports whether a path is one of the directories or is inside one of them.
func isUnderAny(name string, dirs ...string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return filetree.Within(name, dir) })
}

// checkMountTargets rejects volumes, secrets and tmpfs mounts that collide with each other or with
// the system's mounts.
func checkMountTargets(s *argonv1.AppSpec) error {
	var targets []string
	c := s.GetTemplate().GetContainer()
	for _, v := range s.GetVolumes() {
		targets = append(targets, path.Clean(v.GetPath()))
	}
	for _, use := range c.GetSecrets() {
		if use.GetVariable() == "" {
			targets = append(targets, appplan.SecretPath(use))
		}
	}
	for _, t := range c.GetTmpfs() {
		at := path.Clean(t.GetPath())
		if slices.Contains(targets, at) || at == "/dev/shm" && c.GetShmBytes() != 0 {
			return fmt.Errorf("tmpfs path %s is already in use", at)
		}
		targets = append(targets, at)
	}
	for _, at := range targets {
		if isUnderAny(at, "/dev", "/proc", "/sys", "/run/argon") && !isUnderAny(at, "/dev/shm") {
			return fmt.Errorf("mount path %s is reserved: choose a path outside /dev, /proc, /sys and /run/argon", at)
		}
	}
	return nil
}

// checkWritableSecret requires that the innermost mount around a writable secret can store it.
func checkWritableSecret(s *argonv1.AppSpec, use *argonv1.SecretRef) error {
	c, file := s.GetTemplate().GetContainer(), appplan.SecretPath(use)
	if !use.GetWritable() {
		return nil
	}
	if c.GetReloadSignal() != "" {
		return fmt.Errorf("the writable secret %s is copied only at the start, so it cannot have a reload signal", use.GetName())
	}
	innermost, suitable := "", false
	consider := func(at string, stores bool) {
		if at = path.Clean(at); filetree.Within(file, at) && len(at) > len(innermost) {
			innermost, suitable = at, stores
		}
	}
	for _, v := range s.GetVolumes() {
		consider(v.GetPath(), !v.GetReadOnly() && (path.Clean(v.GetPath()) != file || v.GetSubPath() != ""))
	}
	for _, m := range s.GetTemplate().GetShares() {
		consider(m.GetPath(), !m.GetReadOnly() && m.GetExternal() == "")
	}
	for _, t := range c.GetTmpfs() {
		consider(t.GetPath(), false)
	}
	if !suitable {
		return fmt.Errorf("the writable secret %s needs a path inside a writable volume or share", use.GetName())
	}
	return nil
}

func isMountPath(name string) bool {
	return path.IsAbs(name) && path.Clean(name) != "/" && len(name) < unix.PathMax && !strings.ContainsAny(name, "\x00\n")
}

func checkTmpfs(t *argonv1.TmpfsMount) error {
	if !isMountPath(t.GetPath()) || strings.Contains(t.GetPath(), ":") {
		return fmt.Errorf("invalid tmpfs path %.60q (want an absolute directory path such as /cache)", t.GetPath())
	}
	if max(t.GetUid(), t.GetGid()) > runopts.MaxID {
		return fmt.Errorf("tmpfs %s: uid and gid must not exceed %d", t.GetPath(), runopts.MaxID)
	}
	if _, err := runopts.ParseMode(cmp.Or(t.GetMode(), "0"), 0o7777); err != nil {
		return fmt.Errorf("tmpfs %s: %w", t.GetPath(), err)
	}
	return nil
}

// minOpenFiles is the number of file descriptors that the container runtime needs to start a process.
const minOpenFiles = 20

func checkUlimit(l *argonv1.Ulimit) error {
	switch _, err := runopts.Resource(l.GetName()); {
	case err != nil:
		return err
	case min(l.GetSoft(), l.GetHard()) < -1:
		return fmt.Errorf("ulimit %s: negative limit (use -1 for unlimited)", l.GetName())
	case uint64(l.GetSoft()) > uint64(l.GetHard()):
		return fmt.Errorf("ulimit %s: soft limit %d exceeds hard limit %d", l.GetName(), l.GetSoft(), l.GetHard())
	case l.GetName() == "nofile" && uint64(l.GetSoft()) < minOpenFiles:
		return fmt.Errorf("ulimit nofile: a process cannot start with a limit of %d (want at least %d)", l.GetSoft(), minOpenFiles)
	}
	return nil
}

func deviceTarget(d *argonv1.ContainerDevice) string {
	return path.Clean(cmp.Or(d.GetPath(), d.GetHostPath()))
}

func checkDevice(d *argonv1.ContainerDevice) error {
	for _, at := range []string{d.GetHostPath(), deviceTarget(d)} {
		if !isMountPath(at) || !strings.HasPrefix(path.Clean(at), "/dev/") {
			return fmt.Errorf("invalid device path %.60q (want a path under /dev)", at)
		}
		if isUnderAny(at, "/dev/console", "/dev/fd", "/dev/init", "/dev/mqueue", "/dev/ptmx", "/dev/pts", "/dev/shm") {
			return fmt.Errorf("device path %s is reserved", at)
		}
	}
	return nil
}

func checkDNS(c *argonv1.Container) error {
	var errHost, errDomain error
	if name := c.GetHostname(); name != "" {
		errHost = checkDNSName("host name", strings.ReplaceAll(name, "{instance}", "1000000"), maxUTSName)
	}
	if name := c.GetDomainName(); name != "" {
		errDomain = checkDNSName("domain name", name, maxUTSName)
	}
	return cmp.Or(
		errHost, errDomain,
		checkEach(c.GetExtraHosts(), checkHostEntry),
		checkEach(c.GetDnsServers(), func(ip string) error { return checkIP("DNS server", ip) }),
		checkEach(c.GetDnsSearch(), func(d string) error {
			return checkDNSName("DNS search domain", d, maxDNSName)
		}),
		checkEach(c.GetDnsOptions(), checkDNSOption),
	)
}

func checkDNSName(what, name string, limit int) error {
	if len(name) > limit || !dnsName.MatchString(name) {
		return fmt.Errorf("invalid %s %.70q (want at most %d letters, digits, hyphens, underscores and dots)", what, name, limit)
	}
	return nil
}

func checkDNSOption(option string) error {
	switch {
	case !dnsOption.MatchString(option):
		return fmt.Errorf("invalid DNS option %.40q (want NAME or NAME:NUMBER, such as ndots:2)", option)
	case option == "rotate":
		return errors.New("DNS option rotate is not supported, because only the first name server resolves the names of apps")
	}
	return nil
}

func checkIP(what, text string) error {
	if ip, err := netip.ParseAddr(text); err != nil || ip.Zone() != "" {
		return fmt.Errorf("%s: invalid IP address %.50q", what, text)
	}
	return nil
}

func checkHostEntry(h *argonv1.HostEntry) error {
	if err := checkDNSName("extra host name", h.GetName(), maxDNSName); err != nil || h.GetAddress() == runopts.HostGateway {
		return err
	}
	return checkIP("extra host "+h.GetName(), h.GetAddress())
}

// checkHostGateway rejects host-gateway if the server is not a gateway in any of the app's networks.
func checkHostGateway(st *catalog.State, app *catalogv1.App) error {
	s := app.GetSpec().GetTemplate()
	used := slices.ContainsFunc(s.GetContainer().GetExtraHosts(), func(h *argonv1.HostEntry) bool {
		return h.GetAddress() == runopts.HostGateway
	})
	inOverlay := slices.ContainsFunc(s.GetNetworks(), func(n *argonv1.NetworkInterface) bool {
		return st.Networks.Get(n.GetNetworkId()).GetSpec().GetBridged() == nil
	})
	if used && !inOverlay {
		return resource.Invalidf("%s: %s needs an overlay network: use a server's IP address instead", resourceOf(app), runopts.HostGateway)
	}
	return nil
}
