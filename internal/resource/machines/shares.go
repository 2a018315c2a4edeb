package machines

import (
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image/seed"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// validSharePath matches the mount paths that need no quoting in fstab(5).
var validSharePath = regexp.MustCompile(`^(/[A-Za-z0-9_.@+=-]+)+$`)

// CheckSharePath validates the path at which a workload or a server mounts a share.
func CheckSharePath(is resource.Object, share, at string) error {
	if clean := path.Clean(at); !validSharePath.MatchString(clean) || len(clean) > 255 {
		return resource.Invalidf("%s: share %s: invalid mount path %.60q (want an absolute path such as /data, "+
			"of letters, digits and _.@+=-)",
			is, share, at)
	}
	return nil
}

// CheckShares validates the share mounts in a spec whose networks are resolved, and cleans their
// paths. The "taken" argument lists the paths that the workload's other mounts use.
func CheckShares(st *catalog.State, is resource.Object, s *argonv1.MachineSpec, taken []string) error {
	for _, use := range s.GetShares() {
		check := checkShareMount
		if use.GetExternal() != "" {
			check = checkExternalMount
		}
		if err := check(st, is, s, use); err != nil {
			return err
		}
		if use.GetPath() == "" && is.Kind == "machine" {
			continue
		}
		at := path.Clean(use.GetPath())
		if err := CheckSharePath(is, record.ShareName(use), use.GetPath()); err != nil {
			return err
		}
		if slices.Contains(taken, at) {
			return resource.Invalidf("%s: share %s: mount path %s is already in use", is, record.ShareName(use), at)
		}
		use.Path, taken = at, append(taken, at)
	}
	return checkNotNested(is, s, taken)
}

func checkShareMount(st *catalog.State, is resource.Object, s *argonv1.MachineSpec, use *argonv1.ShareMount) error {
	app := sharerecord.Named(st, use.GetName())
	network := sharerecord.NetworkID(app.GetSpec().GetTemplate())
	switch {
	case app == nil:
		return resource.Errorf(resource.ReasonNotFound, "%s: share %q does not exist", is, use.GetName()).
			Suggest(resource.Remedy(resource.ActionCreate, "share", use.GetName()))
	case app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED:
		return resource.Errorf(resource.ReasonBeingRemoved, "%s: share %s is being removed", is, use.GetName())
	case app.GetSubvolume().GetBackupJobId() != "":
		return resource.Errorf(resource.ReasonUnsuitable, "%s: share %s is still being restored from a backup", is, use.GetName())
	case app.GetSubvolume() != nil && is.Kind != "machine" && sharerecord.Settings(app).GetRootSquash():
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: share %s has root squash, which a direct mount of CephFS cannot enforce", is, use.GetName())
	case !reachesShare(s, app):
		return resource.Errorf(resource.ReasonUnsuitable, "%s: share %s is in network %s, and the %s has no NIC there",
			is, use.GetName(), st.Networks.Get(network).GetMeta().GetName(), is.Kind)
	case use.GetSeed() && is.Kind == "machine":
		return resource.Invalidf("%s: share %s: only an app can seed a share", is, use.GetName())
	case use.GetSubPath() != "":
		return resource.Invalidf("%s: share %s: only the mount of an external share can have a subpath", is, use.GetName())
	}
	return nil
}

func checkExternalMount(st *catalog.State, is resource.Object, _ *argonv1.MachineSpec, use *argonv1.ShareMount) error {
	switch name, sub := use.GetExternal(), use.GetSubPath(); {
	case use.GetName() != "":
		return resource.Invalidf("%s: a mount names either share %s or external share %s, not both", is, use.GetName(), name)
	case is.Kind == "machine":
		return resource.Invalidf("%s: only an app can mount external share %s: mount the files in the guest", is, name)
	case use.GetSeed():
		return resource.Invalidf("%s: external share %s cannot be seeded", is, name)
	case sub != "" && !filepath.IsLocal(sub):
		return resource.Invalidf("%s: external share %s: invalid subpath %.60q (want a relative path inside it)", is, name, sub)
	case sharerecord.External(st, name) == nil:
		return resource.NotFound(catalog.KindExternalShare, name)
	}
	return nil
}

// checkNotNested refuses a container's mount inside a share. Another client of the share could
// replace the mount point with a symlink. Secret files are exempt, because the setup helper mounts
// them through a file descriptor.
func checkNotNested(is resource.Object, s *argonv1.MachineSpec, paths []string) error {
	if is.Kind == "machine" {
		return nil
	}
	paths = slices.Clone(paths)
	for _, use := range s.GetContainer().GetSecrets() {
		if i := slices.Index(paths, use.GetPath()); i >= 0 { // A volume can have the same path.
			paths = slices.Delete(paths, i, i+1)
		}
	}
	for _, use := range s.GetShares() {
		if i := slices.IndexFunc(paths, func(p string) bool { return strings.HasPrefix(p, use.GetPath()+"/") }); i >= 0 {
			return resource.Invalidf("%s: mount path %s is inside share %s, whose other clients could redirect it: "+
				"mount it elsewhere, and put a symlink in the share",
				is, paths[i], record.ShareName(use))
		}
	}
	return nil
}

// planShareMounts checks that cloud-init can mount the shares that have a path. old is nil for a new machine.
func planShareMounts(old, m *catalogv1.Machine) error {
	is, s := subject(m), m.GetSpec()
	for _, use := range s.GetShares() {
		mounted := func(had *argonv1.ShareMount) bool {
			return had.GetName() == use.GetName() && had.GetPath() == path.Clean(use.GetPath())
		}
		switch {
		case use.GetPath() == "":
		case old != nil && !slices.ContainsFunc(old.GetSpec().GetShares(), mounted):
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s exists, and cloud-init mounts shares only at the first boot: "+
					"grant access to share %s without a path, and mount it in the guest",
				is, use.GetName())
		case s.GetContainer() != nil:
			return resource.Errorf(resource.ReasonUnsuitable,
				"%s is built from a container image and cannot mount share %s: run the image as an app", is, use.GetName())
		case seed.SetsMounts(s.GetCloudInit().GetUserData()):
			return resource.Invalidf("%s: the user data has a mounts key, which would replace the mount of share %s: "+
				"create the machine without the share, allow it access, and list the share in the user data",
				is, use.GetName())
		case s.GetCloudInit() == nil && old == nil:
			s.CloudInit = &argonv1.CloudInit{Revision: 1}
		}
	}
	return nil
}

// reachesShare reports whether a workload has a NIC in a share's network.
func reachesShare(s *argonv1.MachineSpec, share *catalogv1.App) bool {
	network := sharerecord.NetworkID(share.GetSpec().GetTemplate())
	inNetwork := func(n *argonv1.NetworkInterface) bool { return n.GetNetworkId() == network }
	return share != nil && slices.ContainsFunc(s.GetNetworks(), inNetwork)
}
