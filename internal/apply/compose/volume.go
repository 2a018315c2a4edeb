package compose

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container/tmpfs"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// mount is one use of a volume or a local path by a service.
type mount struct {
	types.ServiceVolumeConfig
	service *service
	// owner is the name of the service that declares the mount. It differs for volumes_from.
	owner string
	// written is the source as the Compose file spells it.
	written string
}

func (m mount) key() string { return m.service.key("volumes") }

// storage is a persistent directory, which becomes a volume or a share.
type storage struct {
	volumeExtension
	origin, name string
	external     bool
	labels       types.Labels
	// noCopy hides the image's files at the mount points.
	noCopy bool
}

// mountVolumes translates the mounts of all services. It handles all mounts of one source together,
// because their number decides between a volume and a share.
func (c *converter) mountVolumes() {
	bySource := map[string][]mount{}
	for _, s := range c.services {
		s.setTmpfs()
		for _, m := range c.mountsOf(s, s.Name) {
			source := m.Type + " " + cmp.Or(m.Source, m.owner+" "+m.Target)
			bySource[source] = append(bySource[source], m)
		}
	}
	var directories, files []string // The mount of a file depends on the shares around it.
	for _, source := range slices.Sorted(maps.Keys(bySource)) {
		if bySource[source][0].isFile() {
			files = append(files, source)
		} else {
			directories = append(directories, source)
		}
	}
	for _, source := range append(directories, files...) {
		switch mounts, m := bySource[source], bySource[source][0]; {
		case m.Type == types.VolumeTypeBind:
			c.mountLocalPath(mounts)
		case m.Type == types.VolumeTypeTmpfs:
		case m.Type != types.VolumeTypeVolume:
			c.fail(m.key(), "mount type %s is not supported (want volume, bind or tmpfs)", m.Type)
		case m.Source == "":
			c.mountAnonymous(mounts)
		case len(c.project.Volumes[m.Source].DriverOpts) > 0 && isLocalDriver(c.project.Volumes[m.Source]):
			c.mountWithDriver("volumes."+m.Source, c.project.Volumes[m.Source], mounts)
		default:
			c.mountStorage(c.namedVolume(m.Source), mounts)
		}
	}
	c.warnNestedBinds(slices.Concat(slices.Collect(maps.Values(bySource))...))
}

// mountsOf returns the mounts that s gets from the service named owner, including those from
// volumes_from. The loader has rejected cycles.
func (c *converter) mountsOf(s *service, owner string) (mounts []mount) {
	config := c.project.Services[owner]
	for i, v := range config.Volumes {
		v.Target, v.Volume = path.Clean(v.Target), cmp.Or(v.Volume, &types.ServiceVolumeVolume{})
		if v.Type == types.VolumeTypeBind {
			v.Source = filepath.Clean(v.Source)
		}
		mounts = append(mounts, mount{v, s, owner, c.unresolved.Services[owner].Volumes[i].Source})
	}
	for _, from := range config.VolumesFrom {
		name, mode, _ := strings.Cut(from, ":")
		if _, ok := c.project.Services[name]; !ok {
			c.fail(s.key("volumes_from"), "%s is not a service of this project", from)
		}
		for _, m := range c.mountsOf(s, name) {
			m.ReadOnly = m.ReadOnly || mode == "ro"
			if !slices.ContainsFunc(mounts, func(own mount) bool { return own.Target == m.Target }) {
				mounts = append(mounts, m)
			}
		}
	}
	return mounts
}

func (c *converter) namedVolume(key string) storage {
	v := c.project.Volumes[key]
	st := storage{origin: "volumes." + key, name: resourceName(v.Name), external: bool(v.External), labels: v.Labels}
	if st.external {
		st.name = externalName(v.Name)
	}
	c.readExtension(st.origin, v.Extensions, &st.volumeExtension)
	if !isLocalDriver(v) {
		c.fail(st.origin, "volume driver %s is not supported: remove it to store the data in the cluster", v.Driver)
	}
	return st
}

func isLocalDriver(v types.VolumeConfig) bool { return v.Driver == "" || v.Driver == "local" }

// mountAnonymous gives each instance of a service a volume of its own.
func (c *converter) mountAnonymous(mounts []mount) {
	m := mounts[0]
	name, origin := resourceName(c.project.Name, m.owner, m.Target), "services."+m.owner+".volumes "+m.Target
	if len(mounts) > 1 {
		c.mountStorage(storage{origin: origin, name: name + "-1"}, mounts)
		return
	}
	c.mountPerInstance(storage{origin: origin, name: name}, m)
}

// mountPerInstance mounts volumes whose names are that of st, followed by the instance's number.
func (c *converter) mountPerInstance(st storage, m mount) {
	name := st.name
	for i := range min(m.service.count(), maxAnonymousVolumes) {
		st.name = fmt.Sprintf("%s-%d", name, i+1)
		c.addVolume(st)
	}
	m.attach(name+"-{instance}", false)
}

// maxAnonymousVolumes bounds the documents for one anonymous mount. The controller creates the volumes
// of further instances, without the project's label.
const maxAnonymousVolumes = 100

// mountStorage creates a volume or a share, mounts it, and returns its kind and name.
func (c *converter) mountStorage(st storage, mounts []mount) resource.Object {
	if !st.Shared && !usedConcurrently(mounts) {
		c.addVolume(st)
		for _, m := range mounts {
			m.attach(st.name, st.noCopy)
			m.service.awaitDirectly(mounts)
		}
		return resource.Object{Kind: catalog.KindVolume, Name: st.name}
	}
	name := c.addShare(st, mounts)
	for _, m := range mounts {
		if m.Volume.Subpath != "" {
			c.fail(m.key(), "subpath is not supported for %s, because several instances share it", m.Source)
		}
		t := m.service.template
		t.Shares = append(t.Shares, &argonv1.ShareMount{
			Name: name, Path: m.Target, ReadOnly: m.ReadOnly, Seed: !m.ReadOnly && !st.noCopy && !m.Volume.NoCopy,
		})
	}
	return resource.Object{Kind: catalog.KindShare, Name: name}
}

// awaitDirectly makes the jobs that use a volume before s direct dependencies, because an app releases
// its volume only to those.
func (s *service) awaitDirectly(mounts []mount) {
	for _, m := range mounts {
		job := m.service.app.GetMeta().GetName()
		if s.awaits[m.service.Name] &&
			!slices.ContainsFunc(s.spec.GetDependsOn(), func(d *argonv1.AppDependency) bool { return d.GetApp() == job }) {
			s.spec.DependsOn = append(s.spec.DependsOn, &argonv1.AppDependency{
				App: job, Condition: argonv1.DependencyCondition_DEPENDENCY_CONDITION_COMPLETED,
			})
		}
	}
}

func (m mount) attach(volume string, noCopy bool) {
	m.service.spec.Volumes = append(m.service.spec.Volumes, &argonv1.AppVolume{
		Name: volume, Path: m.Target, ReadOnly: m.ReadOnly, NoCopy: noCopy || m.Volume.NoCopy, SubPath: m.Volume.Subpath,
	})
}

// usedConcurrently reports whether two instances can have the mounts at the same time.
func usedConcurrently(mounts []mount) bool {
	for i, m := range mounts {
		if m.service.count() > 1 || m.service.spec.GetEverywhere() || slices.ContainsFunc(mounts[:i], func(other mount) bool {
			return other.service != m.service && !other.service.awaits[m.service.Name] && !m.service.awaits[other.service.Name]
		}) {
			return true
		}
	}
	return false
}

func (c *converter) storageLabels(st storage) map[string]string {
	labels := c.labels(st.origin, st.labels)
	labels[apply.ComposeVolumeLabel] = st.name
	return labels
}

func (c *converter) addVolume(st storage) {
	v := &argonv1.Volume{Meta: &argonv1.Meta{Name: st.name}, Spec: &argonv1.VolumeSpec{}}
	if !st.external {
		v.Spec.SizeBytes, v.Spec.Replicas, v.Meta.Labels = uint64(cmp.Or(st.Size, c.defaults.VolumeSize)), st.Replicas, c.storageLabels(st)
		if st.Store != "" {
			v.Spec.Storage = &argonv1.Storage{Store: st.Store}
		}
	}
	c.add(st.origin, v, apply.Directives{External: st.external})
}

// shareSuffix is needed because shares and apps use one set of names, but Compose's volumes and services
// do not.
const shareSuffix = "-share"

// addShare adds the document of a share, and returns the share's name.
func (c *converter) addShare(st storage, mounts []mount) string {
	share := &argonv1.Share{Meta: &argonv1.Meta{Name: st.name}, Spec: &argonv1.ShareSpec{}}
	if !st.external {
		share.Meta.Name += shareSuffix
		share.Meta.Labels = c.storageLabels(st)
		share.Spec = &argonv1.ShareSpec{
			SizeBytes: uint64(cmp.Or(st.Size, c.defaults.VolumeSize)), Replicas: st.Replicas, Store: st.Store,
			NetworkId: c.commonNetwork(st.origin, share.GetMeta().GetName(), mounts),
		}
	}
	c.add(st.origin, share, apply.Directives{External: st.external})
	return share.GetMeta().GetName()
}

// commonNetwork returns a network that connects all users of a share, and creates one if necessary.
func (c *converter) commonNetwork(origin, share string, mounts []mount) string {
	for _, nic := range mounts[0].service.template.GetNetworks() {
		if !slices.ContainsFunc(mounts, func(m mount) bool { return !m.service.isIn(nic.GetNetworkId()) }) {
			return nic.GetNetworkId()
		}
	}
	c.warn(origin, "the services that share it have no network in common, so the new network %s connects them", share)
	for _, m := range mounts {
		c.connectPrivately(origin, share, m.service)
	}
	return share
}

func (s *service) setTmpfs() {
	for _, text := range s.Tmpfs {
		t, err := tmpfs.Parse(text)
		if s.check(s.key("tmpfs"), err) {
			s.container.Tmpfs = append(s.container.Tmpfs, t)
		}
	}
	for _, v := range s.Volumes {
		if v.Type != types.VolumeTypeTmpfs {
			continue
		}
		options := cmp.Or(v.Tmpfs, &types.ServiceVolumeTmpfs{})
		t := &argonv1.TmpfsMount{Path: path.Clean(v.Target), ReadOnly: v.ReadOnly, SizeBytes: uint64(options.Size)}
		if options.Mode != 0 {
			t.Mode = fmt.Sprintf("%04o", options.Mode)
		}
		s.container.Tmpfs = append(s.container.Tmpfs, t)
	}
}
