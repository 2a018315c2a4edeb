package compose

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"unicode/utf8"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/share"
)

// This file translates bind mounts. An instance can run on any server, so it sees a local path only through an external share.
// The files at the path become configs. If a service may write to them, they are copied into a volume.

// maxBindFiles limits the number of files in a bind-mounted directory.
const maxBindFiles = 64

// hostPaths are the directories that describe or control a host, and that a copy cannot replace.
var hostPaths = []string{"/boot", "/dev", "/lib/modules", "/proc", "/run", "/sys", "/usr/lib/modules", "/var/lib/docker", "/var/run"}

// dockerAPIReplacements names the features that replace the usual clients of the Docker socket.
const dockerAPIReplacements = "use the web console to manage apps and read their logs, a new apply to update images, " +
	"routes for HTTPS, cron jobs for scheduled commands, and DNS names to find services"

var errTooLarge = fmt.Errorf("exceeds the limits for configs (%d files of %s each)", maxBindFiles, humanize.IBytes(secrets.MaxSecret))

// Seed is a local directory whose files belong in a new volume or share.
type Seed struct {
	Dir string
	To  resource.Object
}

// localFile is a file at or below the source of a bind mount.
type localFile struct {
	// name is relative to the source. It is "." if the source is this file.
	name    string
	content []byte
	mode    fs.FileMode
}

// configMode returns the mode of the file in a container, or "" for the default. A writable copy of a private file stays
// private, because programs such as Traefik check that.
func (f localFile) configMode(writable bool) string {
	switch {
	case writable && f.isExecutable():
		return "0755"
	case writable && f.mode&0o077 == 0:
		return "0600"
	case writable:
		return "0644"
	case f.isExecutable():
		return executableMode
	}
	return ""
}

func (f localFile) isExecutable() bool { return f.mode&0o100 != 0 }

func (f localFile) isBinary() bool { return !utf8.Valid(f.content) || slices.Contains(f.content, 0) }

// mountLocalPath translates all bind mounts of one path.
func (c *converter) mountLocalPath(mounts []mount) {
	m := mounts[0]
	key, name := m.key(), c.bindName(m)
	inProject := filetree.Within(m.Source, c.project.WorkingDir)
	onHost := slices.ContainsFunc(hostPaths, func(dir string) bool { return filetree.Within(m.Source, dir) })
	if base := filepath.Base(m.Source); base == "docker.sock" || base == "podman.sock" {
		c.fail(key, "%s cannot be mounted, because there is no Docker API: %s", name, dockerAPIReplacements)
		return
	}
	if m.Source == "/lib/modules" || m.Source == "/usr/lib/modules" {
		c.warn(key, "%s is not mounted, because containers cannot load kernel modules: load them on the servers", name)
		return
	}
	advice := ""
	if filepath.IsAbs(m.written) && share.IsGrantable(m.Source) {
		if c.mountDefined(key, share.External{Protocol: share.HostPath, Source: m.Source}, mounts) {
			return
		}
		advice = ", or " + hostPathAdvice
	}
	copyAdvice := "use a named volume and copy the files into it"
	if !m.isRelative() && c.seed != nil {
		copyAdvice = "give a relative path to have it copied into a volume"
	}
	if !inProject && (m.Source == "/" || onHost) {
		c.fail(key, "%s belongs to the host and cannot be mounted: remove it%s", name, advice)
		return
	}
	writable := slices.ContainsFunc(mounts, func(m mount) bool { return !m.ReadOnly })
	files, err := readLocalFiles(m.Source)
	binary := !strings.HasPrefix(m.Target, "/etc/") && slices.ContainsFunc(files, localFile.isBinary)
	canSeed := c.seed != nil && m.isRelativeDirectory()
	holdsData := writable && !m.isSourceCode() && (binary || errors.Is(err, errTooLarge) || canSeed && c.wasUsedByContainer(m.Source))
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case missing && (m.Source == "/etc/localtime" || m.Source == "/etc/timezone"):
		c.warn(key, "%s is not available and is not mounted: set the variable TZ instead", name)
	case missing && (!writable || looksLikeFile(m.Source) && looksLikeFile(m.Target) || m.Bind == nil || !bool(m.Bind.CreateHostPath)):
		c.fail(key, "%s does not exist: create it, or use a named volume%s", name, advice)
	case errors.Is(err, errTooLarge) && !slices.ContainsFunc(mounts, func(m mount) bool { return !m.isSourceCode() }):
		c.warn(key, "%s is not mounted, because it %v: the image that is built from it must contain it", name, err)
	case holdsData && canSeed:
		c.mountData(name, mounts)
	case errors.Is(err, errTooLarge):
		c.fail(key, "%s %v: add the files to the image, or %s%s", name, err, copyAdvice, advice)
	case err != nil && !missing:
		c.fail(key, "%v", err)
	case holdsData:
		c.fail(key, "%s appears to hold data, which the service could not update: add :ro, or %s%s", name, copyAdvice, advice)
	default:
		if len(files) > 0 {
			c.warnIfOutside(key, m.Source)
		}
		if len(files) == 1 && files[0].name == "." {
			c.mountFile(name, files[0], mounts)
		} else {
			c.mountDirectory(name, writable, files, mounts)
			if len(files) == 0 && advice != "" {
				c.warn(key, "if the files of %s are on a NAS or on the servers, %s", name, hostPathAdvice)
			}
		}
	}
}

// wasUsedByContainer reports whether a directory has traits that configs would lose, and that a checkout does not have:
// an empty subdirectory, or an owner other than root and the owner of the project.
func (c *converter) wasUsedByContainer(dir string) (used bool) {
	own := ownerOf(os.Stat(c.project.WorkingDir))
	_ = filepath.WalkDir(dir+"/.", func(name string, entry fs.DirEntry, err error) error { // readLocalFiles reports errors.
		if err != nil {
			return err
		}
		if owner := ownerOf(entry.Info()); owner != 0 && owner != own {
			used = true
		} else if entry.IsDir() && entry.Name() != "." {
			entries, _ := os.ReadDir(name)
			used = len(entries) == 0
		}
		if used {
			return fs.SkipAll
		}
		return nil
	})
	return used
}

// ownerOf returns the user ID of a file, or 0 after an error.
func ownerOf(info fs.FileInfo, err error) uint32 {
	if err != nil {
		return 0
	}
	return info.Sys().(*syscall.Stat_t).Uid
}

// filesVolumeSize is the size of the volume that holds the writable files of an instance.
const filesVolumeSize = 1 << 30

// mountFile translates the bind mounts of a file. An absolute path usually names a file of the host, such as
// /etc/localtime, which no service changes. No volume can be mounted inside a share.
func (c *converter) mountFile(name string, f localFile, mounts []mount) {
	for _, m := range mounts {
		inShare := slices.ContainsFunc(m.service.template.GetShares(), func(s *argonv1.ShareMount) bool {
			return filetree.Within(m.Target, s.GetPath())
		})
		writable := !m.ReadOnly && m.isRelative() && !inShare
		c.mountConfig(name, f, m, writable)
		if writable {
			st := storage{origin: m.service.key("volumes"), name: resourceName(c.project.Name, m.service.Name, "files")}
			st.Size, st.labels = filesVolumeSize, types.Labels{apply.ComposeBindLabel: apply.BindConfigs}
			m.Volume = &types.ServiceVolumeVolume{Subpath: hashedName(path.Base(name), name+" "+m.Target)}
			c.mountPerInstance(st, m)
			c.warn(m.key(), "%s is copied to a volume of each instance: add :ro if the service only reads it", name)
		} else if !m.ReadOnly {
			c.warn(m.key(), "%s is mounted as a read-only copy, so writes to it will fail", name)
		}
	}
}

// warnIfOutside reports the upload of a local path that is not part of the project directory.
func (c *converter) warnIfOutside(key, source string) {
	dir, _ := filepath.EvalSymlinks(c.project.WorkingDir)
	if target, err := filepath.EvalSymlinks(source); err == nil && !filetree.Within(target, dir) {
		c.warn(key, "%s is copied from this computer to the cluster", target)
	}
}

// mountDirectory provides the directory that holds the configs of a bind mount. A writable directory
// is a volume whether or not it has local files, so that a new local file never detaches the data.
func (c *converter) mountDirectory(name string, writable bool, files []localFile, mounts []mount) {
	for _, m := range mounts {
		for _, f := range files {
			c.mountConfig(name, f, m, !m.ReadOnly)
		}
		if writable && m.ReadOnly && len(files) > 0 {
			c.warn(m.key(), "the files of %s are mounted as read-only copies, which do not show another service's changes", name)
		}
	}
	if !writable {
		for _, m := range mounts { // As in Docker, the directory hides the image's files.
			m.service.container.Tmpfs = append(m.service.container.Tmpfs, &argonv1.TmpfsMount{Path: m.Target, Mode: "0755", ReadOnly: true})
		}
		return
	}
	content := apply.BindConfigs
	if len(files) == 0 {
		content = apply.BindEmpty
	}
	c.warn(mounts[0].key(), "%s is replaced by the %s", name, c.replaceBind(name, content, mounts))
}

// mountData replaces a directory of data with a volume or a share that starts as its copy.
func (c *converter) mountData(name string, mounts []mount) {
	m, to := mounts[0], c.replaceBind(name, apply.BindData, mounts)
	c.seed(Seed{Dir: m.Source, To: to})
	c.warnIfOutside(m.key(), m.Source)
	c.warn(m.key(), "%s is replaced by the %s: the local files are copied only before its first use", name, to)
}

// replaceBind mounts the volume or the share for a writable directory. content is a value of apply.ComposeBindLabel.
func (c *converter) replaceBind(name, content string, mounts []mount) resource.Object {
	// The hash keeps "./db" apart from "../db" and from a volume named "db".
	volume := hashedName(c.project.Name+"_"+filepath.Base(name), c.project.Name+" "+name)
	labels := types.Labels{apply.ComposeBindLabel: content}
	return c.mountStorage(storage{origin: name, name: volume, labels: labels, noCopy: content == apply.BindConfigs}, mounts)
}

// isRelativeDirectory reports whether m mounts a directory by a relative path. An absolute path more often means storage
// of the host, such as a media library.
func (m mount) isRelativeDirectory() bool {
	info, err := os.Stat(m.Source)
	return err == nil && info.IsDir() && m.isRelative()
}

func (m mount) isRelative() bool {
	return !filepath.IsAbs(m.written) && !strings.HasPrefix(m.written, "~")
}

// mountConfig stores a file of a bind mount as a secret, and gives it to the mount's service.
func (c *converter) mountConfig(source string, f localFile, m mount, writable bool) {
	origin := path.Join(source, f.name)
	name := hashedName(c.project.Name+"_"+path.Base(origin), c.project.Name+" "+origin)
	c.add(origin, secrets.New(&argonv1.Meta{Name: name, Labels: c.labels(origin)}, f.content), apply.Directives{})
	if target := path.Join(m.Target, f.name); !m.isCovered(target) {
		use := &argonv1.SecretRef{Name: name, Path: target, Mode: f.configMode(writable), Writable: writable}
		m.service.container.Secrets = append(m.service.container.Secrets, use)
	}
}

// isCovered reports whether a deeper mount of the same service hides a path inside m.
func (m mount) isCovered(target string) bool {
	return slices.ContainsFunc(m.service.Volumes, func(v types.ServiceVolumeConfig) bool {
		return filetree.Within(target, v.Target) && !filetree.Within(m.Target, v.Target)
	})
}

// isSourceCode reports whether m mounts files from which the service's image is built. A writable
// subdirectory of the build context does not count, because it may hold data.
func (m mount) isSourceCode() bool {
	build := m.service.Build
	if build == nil || !filetree.Within(m.Source, build.Context) {
		return false
	}
	return m.ReadOnly || filetree.Within(build.Context, m.Source) || m.isFile()
}

func (m mount) isFile() bool {
	info, err := os.Stat(m.Source)
	return m.Type == types.VolumeTypeBind && err == nil && !info.IsDir()
}

// bindName identifies the source of a bind mount independently of where the project is checked out.
func (c *converter) bindName(m mount) string {
	if rel, err := filepath.Rel(c.project.WorkingDir, m.Source); err == nil && filepath.IsLocal(rel) {
		return strings.TrimSuffix("./"+filepath.ToSlash(rel), "/.")
	}
	return path.Clean(m.written)
}

// warnNestedBinds reports local directories that overlap in Docker, but become separate volumes.
func (c *converter) warnNestedBinds(mounts []mount) {
	mounts = slices.DeleteFunc(mounts, func(m mount) bool { return m.Type != types.VolumeTypeBind })
	for _, inner := range mounts {
		for _, outer := range mounts {
			nested := inner.Source != outer.Source && filetree.Within(inner.Source, outer.Source)
			if nested && !(inner.ReadOnly && outer.ReadOnly) {
				c.warn(inner.key(), "%s and %s are stored separately, so writes to one do not appear in the other",
					c.bindName(inner), c.bindName(outer))
			}
		}
	}
}

var fileExtension = regexp.MustCompile(`[^/]\.[A-Za-z]{2,}$`)

// looksLikeFile reports whether a path has an extension, unlike "conf.d" and ".config".
func looksLikeFile(name string) bool { return fileExtension.MatchString(name) }

// readLocalFiles returns the file at a path, or the files below a directory. The error is
// fs.ErrNotExist only if the path itself is missing.
func readLocalFiles(source string) (files []localFile, err error) {
	if source, err = filepath.EvalSymlinks(source); err != nil {
		return nil, err
	}
	var unsuitable error // The walk continues, because a directory of data may have sockets and any symlinks.
	err = filepath.WalkDir(source, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || entry.Name() == ".gitkeep" || entry.Name() == ".gitignore" {
			return err
		}
		if len(files) == maxBindFiles {
			return errTooLarge
		}
		// In Docker, a symlink cannot expose a file outside the mounted directory either.
		if target, err := filepath.EvalSymlinks(name); err != nil || !filetree.Within(target, source) {
			unsuitable = fmt.Errorf("symlink %s does not point to a file in %s", name, source)
			return nil
		}
		f, err := readLocalFile(name)
		if err != nil && !errors.Is(err, errTooLarge) {
			unsuitable = err
			return nil
		}
		f.name = path.Clean("." + filepath.ToSlash(strings.TrimPrefix(name, source)))
		files = append(files, f)
		return err
	})
	return files, cmp.Or(err, unsuitable)
}

func readLocalFile(name string) (localFile, error) {
	info, err := os.Stat(name)
	switch {
	case err != nil:
		return localFile{}, err
	case !info.Mode().IsRegular():
		return localFile{}, fmt.Errorf("%s is not a regular file", name)
	case info.Size() > secrets.MaxSecret:
		return localFile{}, errTooLarge
	}
	content, err := os.ReadFile(name)
	return localFile{content: content, mode: info.Mode()}, err
}
