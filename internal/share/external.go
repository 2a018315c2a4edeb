package share

import (
	"errors"
	"fmt"
	"net/netip"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/argon-cluster/argon/internal/host/filetree"
)

// Protocol is the way in which a server reaches an external share.
type Protocol string

// These are the values of Protocol. NFS and SMB are the kernel's names of the file systems.
const (
	NFS      Protocol = "nfs"
	SMB      Protocol = "cifs"
	HostPath Protocol = "host"
)

// External describes files outside the cluster.
type External struct {
	Protocol Protocol `json:"protocol"`
	// Source is HOST:/PATH, //HOST/SHARE[/PATH] or an absolute path.
	Source string `json:"source"`
	// SubPath is the part of Source to mount. Empty means all of it.
	SubPath string `json:"sub_path,omitempty"`
	// Options are for the kernel's client, as NAME or NAME=VALUE.
	Options  []string `json:"options,omitempty"`
	Username string   `json:"username,omitempty"`
	Password string   `json:"password,omitempty"`
	// Addresses are the resolved addresses of the source's host.
	Addresses []netip.Addr `json:"addresses,omitempty"`
	// ClientName identifies the server to an NFS server (RFC 8881, section 2.4).
	ClientName string `json:"client_name,omitempty"`
}

const hostPattern = `(\w[\w.-]*|\[[0-9A-Fa-f:.]+\])`

var (
	nfsSource = regexp.MustCompile(`^` + hostPattern + `:(/.*)$`)
	smbSource = regexp.MustCompile(`^//` + hostPattern + `(/[^/\\][^\\]*)$`)
)

// Split returns the host and the clean path of the source. The host is empty for a host path, and both are empty if the
// source is invalid.
func (e External) Split() (host, dir string) {
	pattern := nfsSource
	switch e.Protocol {
	case HostPath:
		return "", path.Clean(e.Source)
	case SMB:
		pattern = smbSource
	}
	parts := pattern.FindStringSubmatch(e.Source)
	if parts == nil {
		return "", ""
	}
	return strings.Trim(parts[1], "[]"), path.Clean(parts[2])
}

// Contains reports whether other names the files of e or a part of them, and returns the path from e to other.
func (e External) Contains(other External) (subPath string, ok bool) {
	host, dir := e.Split()
	otherHost, otherDir := other.Split()
	if e.Protocol != other.Protocol || !strings.EqualFold(host, otherHost) || dir == "" || !filetree.Within(otherDir, dir) {
		return "", false
	}
	return strings.TrimPrefix(strings.TrimPrefix(otherDir, dir), "/"), true
}

// Option returns the value of the last option that has one of the names, and reports whether there is one.
func (e External) Option(names ...string) (value string, ok bool) {
	for _, option := range slices.Backward(e.Options) {
		if name, value, _ := strings.Cut(option, "="); slices.Contains(names, name) {
			return value, true
		}
	}
	return "", false
}

// reservedOptions maps the options that an external share cannot have to the reason.
var reservedOptions = map[string]string{
	"addr ip mountaddr unc source":                                 "the source names the host",
	"user username pass password password2 guest cred credentials": "set the user and the password instead",
	"ro rw": "use the read-only setting instead",
	"sharecache nosharecache sharesock nosharesock": "each mount must be able to fail on its own",
	strings.Join(HelperOptions, " "):                "the kernel's client does not implement it",
}

// HelperOptions are common in fstab(5), but apply only to mount(8), its helpers and local file systems.
var HelperOptions = []string{
	"_netdev", "async", "atime", "auto", "bg", "defaults", "dev", "exec", "fg", "noatime", "noauto", "nodev", "nodiratime",
	"nofail", "nosuid", "relatime", "retry", "suid",
}

// Check returns an error if the source is malformed, or a setting does not suit the protocol.
func (e External) Check() error {
	switch host, dir := e.Split(); {
	case e.Protocol == NFS && host == "":
		return fmt.Errorf("invalid NFS export %q (want HOST:/PATH, such as nas.example.com:/export/media)", e.Source)
	case e.Protocol == SMB && (host == "" || dir == "/"):
		return fmt.Errorf("invalid SMB share %q (want //HOST/SHARE, such as //nas.example.com/media)", e.Source)
	case e.Protocol == HostPath && !IsGrantable(dir):
		return fmt.Errorf("invalid host path %q (want an absolute path other than /, outside /dev, /proc and /sys)", e.Source)
	case e.Protocol == HostPath && len(e.Options) > 0:
		return errors.New("a host path cannot have mount options")
	case e.Protocol != SMB && e.Username != "":
		return errors.New("only an SMB share can have a user")
	}
	for _, option := range e.Options {
		name, _, _ := strings.Cut(option, "=")
		for names, reason := range reservedOptions {
			if slices.Contains(strings.Fields(names), name) {
				return fmt.Errorf("mount option %s is not allowed: %s", name, reason)
			}
		}
	}
	return nil
}

// IsGrantable reports whether a clean path can be a host path. The setup helper has its own /dev, /proc and /sys.
func IsGrantable(dir string) bool {
	inside := func(system string) bool { return filetree.Within(dir, system) }
	return path.IsAbs(dir) && dir != "/" && !slices.ContainsFunc([]string{"/dev", "/proc", "/sys"}, inside)
}
