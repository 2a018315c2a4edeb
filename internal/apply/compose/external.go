package compose

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// This file translates the mounts of files outside the cluster: a NAS, or a path on the servers.

// hostPathAdvice completes the error for a bind mount that no external share contains.
const hostPathAdvice = "have a cluster admin name that path on the servers as an external share"

// mountDefined mounts files through the innermost external share that contains them, and reports whether there is one.
// It ignores the external shares of Compose projects, which are deleted together with those.
func (c *converter) mountDefined(origin string, files share.External, mounts []mount) bool {
	var name, subPath string
	for _, e := range c.externalShares {
		rest, ok := sharerecord.Source(e.GetSpec()).Contains(files)
		if ok && e.GetMeta().GetLabels()[apply.ComposeProjectLabel] == "" && (name == "" || len(rest) < len(subPath)) {
			name, subPath = e.GetMeta().GetName(), rest
		}
	}
	if name == "" {
		return false
	}
	c.warn(origin, "%s is mounted through external share %s, which is neither replicated nor backed up", files.Source, name)
	mountExternal(name, subPath, mounts)
	return true
}

func mountExternal(name, subPath string, mounts []mount) {
	for _, m := range mounts {
		m.service.template.Shares = append(m.service.template.Shares, &argonv1.ShareMount{
			External: name, SubPath: path.Join(subPath, m.Volume.Subpath), Path: m.Target, ReadOnly: m.ReadOnly,
		})
	}
}

// mountWithDriver translates a volume of Docker's local driver that has driver_opts.
func (c *converter) mountWithDriver(origin string, v types.VolumeConfig, mounts []mount) {
	key, options := origin+".driver_opts", nonEmpty(strings.Split(v.DriverOpts["o"], ",")...)
	if slices.Contains(options, "ro") {
		for i := range mounts {
			mounts[i].ReadOnly = true
		}
	}
	spec := driverSpec(v.DriverOpts["type"], v.DriverOpts["device"], options)
	files := sharerecord.Source(spec)
	switch {
	case spec == nil:
		c.fail(key, "type %q is not supported (want nfs, nfs4, cifs, or none with the option bind)", v.DriverOpts["type"])
	case !c.check(key, files.Check()), c.mountDefined(origin, files, mounts):
	case files.Protocol == share.HostPath:
		c.fail(key, "%s cannot be mounted: %s", files.Source, hostPathAdvice)
	default:
		// The name is for the whole cluster. The hash keeps another Argon project from redirecting this one's mounts.
		name := hashedName(v.Name, strings.Join(append([]string{v.Name, files.Source, files.Username}, files.Options...), " "))
		meta := &argonv1.Meta{Name: name, Labels: c.labels(origin, v.Labels)}
		c.add(origin, &argonv1.ExternalShare{Meta: meta, Spec: spec}, apply.Directives{})
		mountExternal(name, "", mounts)
	}
}

// driverSpec converts the arguments of mount(8). It returns nil if the type is not supported.
func driverSpec(fileSystem, device string, options []string) *argonv1.ExternalShareSpec {
	given := share.External{Options: options}
	address, _ := given.Option("addr", "ip")
	if strings.Contains(address, ":") {
		address = "[" + address + "]"
	}
	translated := slices.Concat(share.HelperOptions, strings.Fields("addr ip user username pass password guest ro rw bind rbind"))
	spec := &argonv1.ExternalShareSpec{Options: slices.DeleteFunc(slices.Clone(options), func(option string) bool {
		name, _, _ := strings.Cut(option, "=")
		return slices.Contains(translated, name)
	})}
	_, isBind := given.Option("bind", "rbind")
	switch {
	case isBind:
		spec.HostPath = device
	case fileSystem == "nfs", fileSystem == "nfs4":
		spec.Nfs = device
		if _, dir, ok := strings.Cut(device, ":/"); ok && address != "" {
			spec.Nfs = address + ":/" + dir
		}
		if _, ok := given.Option("vers", "nfsvers"); !ok && fileSystem == "nfs4" {
			spec.Options = append(spec.Options, "vers=4")
		}
	case fileSystem == "cifs", fileSystem == "smb3":
		host, dir, _ := strings.Cut(strings.TrimPrefix(device, "//"), "/")
		spec.Smb = "//" + cmp.Or(address, host) + "/" + dir
		spec.Username, _ = given.Option("username", "user")
		if password, _ := given.Option("password", "pass"); password != "" {
			spec.Password = &password
		}
	default:
		return nil
	}
	return spec
}
