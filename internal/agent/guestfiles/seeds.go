package guestfiles

import (
	"context"
	"path/filepath"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/secrets"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/udev"
	"github.com/argon-cluster/argon/internal/image/guestinit/initconfig"
	"github.com/argon-cluster/argon/internal/image/seed"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// Seeds builds cloud-init seed images. It implements agent/machine.Seeds.
type Seeds struct {
	// Secrets resolves the secrets of a machine's container.
	Secrets func(context.Context, *catalogv1.Machine) (secrets.Resolved, error)
	// State returns this server's view of the catalog, which has the addresses of shares.
	State func() *catalog.State
}

// Write implements agent/machine.Seeds.
func (s Seeds) Write(ctx context.Context, dir string, m *catalogv1.Machine) (string, error) {
	if m.GetSpec().GetContainer() != nil {
		resolved, err := s.Secrets(ctx, m)
		if err != nil {
			return "", err
		}
		m = proto.CloneOf(m)
		if m.Spec.CloudInit.UserData, err = initConfigFor(m.GetSpec().GetContainer(), resolved).UserData(); err != nil {
			return "", err
		}
	}
	mounts, err := sharerecord.Mounts(s.State(), m)
	if err != nil {
		return "", err
	}
	var fstab [][]string
	for _, mount := range mounts {
		// With systemd, logins and most services wait for the mount, but an unreachable share only delays the boot.
		fstab = append(fstab, mount.FstabFields("nofail", "x-systemd.before=remote-fs.target"))
	}
	files, err := seed.Files(m, fstab...)
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, udev.Untrusted+"seed.iso") // Xen attaches it to a loop device.
	return path, seed.Write(path, files)
}

// initConfigFor builds the init configuration from a container spec and its resolved secrets.
func initConfigFor(c *argonv1.Container, resolved secrets.Resolved) initconfig.Config {
	o := initconfig.Config{
		Command: c.GetCommand(), Arguments: c.GetArguments(), Env: slices.Concat(c.GetEnvironment(), resolved.Variables),
		User: c.GetUser(), WorkDir: c.GetWorkDir(),
	}
	for _, m := range c.GetMounts() {
		o.Mounts = append(o.Mounts, initconfig.Mount{
			Path: m.GetPath(), ReadOnly: m.GetReadOnly(), FileSystem: m.GetFileSystem(), NoCopy: m.GetNoCopy(),
			SubPath: m.GetSubPath(),
		})
	}
	for _, f := range resolved.Files {
		o.Files = append(o.Files, initconfig.File{Path: f.Target, Data: f.Data, Mode: f.Mode, UID: f.UID, GID: f.GID})
	}
	return o
}
