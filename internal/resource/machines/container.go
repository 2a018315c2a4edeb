package machines

import (
	"cmp"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/host/runopts"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// CheckMounts validates an app's volume mounts and cleans their paths.
func CheckMounts(is resource.Object, volumes []*argonv1.AppVolume) error {
	seen := map[string]bool{}
	if len(volumes) > resource.MaxDisks {
		return resource.Invalidf("%s: too many volumes: %d (limit %d)", is, len(volumes), resource.MaxDisks)
	}
	for _, v := range volumes {
		if err := resource.CheckName("volume", appplan.VolumeName(v, 1)); err != nil {
			return err
		}
		switch at := path.Clean(v.GetPath()); {
		case !path.IsAbs(at) || at == "/":
			return resource.Invalidf("%s: volume %s: invalid mount path %q (want an absolute directory path such as /data)",
				is, v.GetName(), v.GetPath())
		case strings.Contains(at, ":"):
			return resource.Invalidf("%s: volume %s: mount path %q contains a colon: "+
				"remove options such as :ro and :rw, and set readOnly for a read-only mount",
				is, v.GetName(), v.GetPath())
		case !validSubPath(v.GetSubPath()):
			return resource.Invalidf("%s: volume %s: invalid sub-path %.60q (want a relative path inside the volume, at most %d bytes)",
				is, v.GetName(), v.GetSubPath(), maxSubPath)
		case changesSettings(volumes[appplan.IndexOfVolume(volumes, v)], v):
			return resource.Invalidf("%s: duplicate volume %s has different settings: specify them only in its first mount",
				is, v.GetName())
		case seen[at]:
			return resource.Invalidf("%s: volume %s: duplicate mount path %s: "+
				"choose another path, or unmount the other volume with --remove-volume %[3]s",
				is, v.GetName(), at)
		case v.GetSizeBytes()%resource.MiB != 0 || v.GetSizeBytes() > volume.MaxSize:
			return resource.Invalidf("%s: volume %s: invalid size of %d bytes (want whole MiB, at most %s)",
				is, v.GetName(), v.GetSizeBytes(), humanize.IBytes(volume.MaxSize))
		case v.GetReplicas() > resource.MaxReplicas || v.GetLocal() && v.GetReplicas() > 1:
			return resource.Invalidf("%s: volume %s: invalid replica count %d (want 1-3; a local volume is not replicated)",
				is, v.GetName(), v.GetReplicas())
		case !slices.Contains([]string{"", "ext4", "xfs"}, v.GetFileSystem()):
			return resource.Invalidf("%s: volume %s: unsupported file system %q (want ext4 or xfs)", is, v.GetName(), v.GetFileSystem())
		default:
			seen[at], v.Path = true, at
		}
	}
	return nil
}

const maxSubPath = 255

func validSubPath(p string) bool {
	return p == "" || filepath.IsLocal(p) && len(p) <= maxSubPath && !strings.ContainsRune(p, 0)
}

// CheckEnvironment validates a container's environment variables and working directory.
func CheckEnvironment(is resource.Object, c *argonv1.Container) error {
	for _, e := range c.GetEnvironment() {
		if name, _, ok := strings.Cut(e, "="); !ok || name == "" || strings.Contains(e, "\x00") {
			return resource.Invalidf("%s: invalid environment variable %.30q (want NAME=VALUE)", is, e)
		}
	}
	if c.GetWorkDir() != "" && !path.IsAbs(c.GetWorkDir()) {
		return resource.Invalidf("%s: working directory %q is not an absolute path", is, c.GetWorkDir())
	}
	return nil
}

var variableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)

// CheckSecrets validates a container's secret references, fills in default paths, and sets each
// reference to the secret's latest version.
func CheckSecrets(st *catalog.State, is resource.Object, c *argonv1.Container, volumes []*argonv1.AppVolume) error {
	seen := map[string]bool{}
	for _, e := range c.GetEnvironment() {
		name, _, _ := strings.Cut(e, "=")
		seen[name] = true
	}
	for _, v := range volumes {
		at := path.Clean(v.GetPath())
		// The volume can be the storage of a writable secret.
		seen[at] = !slices.ContainsFunc(c.GetSecrets(), func(use *argonv1.SecretRef) bool {
			return use.GetWritable() && path.Clean(use.GetPath()) == at
		})
	}
	for _, use := range c.GetSecrets() {
		s, ok := resource.ByName(&st.Secrets, use.GetName())
		if !ok {
			return resource.Errorf(resource.ReasonNotFound, "%s: secret %q does not exist", is, use.GetName()).
				Suggest(resource.Remedy(resource.ActionCreate, "secret", use.GetName()))
		}
		if store := driver.StoreWithKey(st, use.GetName()); store != nil {
			return resource.Errorf(resource.ReasonNotAllowed,
				"%s: secret %s is the key of store %s, and cannot be given to a workload",
				is, use.GetName(), store.GetMeta().GetName())
		}
		if r := s.GetRegistry(); r != nil {
			return resource.Errorf(resource.ReasonNotAllowed,
				"%s: secret %s is the login for registry %s, and cannot be given to a workload",
				is, use.GetName(), r.GetHost())
		}
		use.Version = secret.Latest(s)
		if use.GetVariable() == "" {
			use.Path = appplan.SecretPath(use)
		}
		where := cmp.Or(use.GetVariable(), use.GetPath())
		switch {
		case use.GetVariable() != "" && use.GetPath() != "":
			return resource.Invalidf("%s: secret %s: variable and path are mutually exclusive", is, use.GetName())
		case use.GetVariable() != "" && !variableName.MatchString(use.GetVariable()):
			return resource.Invalidf("%s: secret %s: invalid variable name %.30q", is, use.GetName(), use.GetVariable())
		case use.GetPath() != "" && (!path.IsAbs(use.GetPath()) || use.GetPath() == "/"):
			return resource.Invalidf("%s: secret %s: %.30q is not an absolute file path", is, use.GetName(), use.GetPath())
		case strings.Contains(use.GetPath(), ":"):
			return resource.Invalidf("%s: secret %s: path %.60q contains a colon: remove options such as :ro; "+
				"secret files are always read-only",
				is, use.GetName(), use.GetPath())
		case seen[where]:
			return resource.Invalidf("%s: %s is already in use and cannot also hold secret %s", is, where, use.GetName())
		}
		if err := checkSecretPermissions(use); err != nil {
			return resource.Invalidf("%s: secret %s: %w", is, use.GetName(), err)
		}
		seen[where] = true
	}
	return nil
}

func checkSecretPermissions(use *argonv1.SecretRef) error {
	switch {
	case use.GetVariable() != "" && (use.Uid != nil || use.Gid != nil || use.GetMode() != ""):
		return errors.New("uid, gid and mode apply only to files")
	case max(use.GetUid(), use.GetGid()) > runopts.MaxID:
		return fmt.Errorf("uid and gid must not exceed %d", runopts.MaxID)
	}
	_, err := appplan.SecretMode(use)
	return err
}

// changesSettings reports whether a later mount of a volume adds to or contradicts the first mount's settings.
func changesSettings(first, later *argonv1.AppVolume) bool {
	merged, settings := proto.CloneOf(first), proto.CloneOf(later)
	settings.Path, settings.SubPath, settings.ReadOnly, settings.NoCopy = "", "", false, false
	proto.Merge(merged, settings)
	return first != later && !proto.Equal(merged, first)
}
