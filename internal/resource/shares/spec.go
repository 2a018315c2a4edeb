package shares

import (
	"cmp"
	"math"
	"net/netip"

	"github.com/dustin/go-humanize"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

const (
	// minSize leaves a margin above the smallest file system that mkfs.xfs creates, 300 MiB.
	minSize = 320 * resource.MiB
	// maxIPv6Bits is the longest IPv6 prefix, other than a single address, that Ganesha parses.
	maxIPv6Bits = 99
	// layerBytes is the size of the file server's writable layer, which holds only its configuration.
	layerBytes = 64 * resource.MiB
)

func checkName(name string) error {
	if err := resource.CheckName(kind, name); err != nil {
		return err
	}
	if resource.CheckName("volume", sharerecord.VolumeName(name)) != nil {
		return resource.Invalidf("share name %q is too long to form the name of its volume, %s", name, sharerecord.VolumeName(name))
	}
	return nil
}

// checkSpec validates the parts of a spec that the validation of apps and volumes does not cover.
func checkSpec(name string, s *argonv1.ShareSpec) error {
	switch {
	case s.GetSizeBytes() != 0 && s.GetSizeBytes() < minSize:
		return resource.Invalidf("share %s: size %s is too small (want at least %s)",
			name, humanize.IBytes(s.GetSizeBytes()), humanize.IBytes(minSize))
	case s.GetStore() != driver.MirrorName && s.GetReplicas() != 0:
		return resource.Invalidf("share %s: a replica count applies only to the store %s, and not to %s",
			name, driver.MirrorName, s.GetStore())
	case s.GetStore() != driver.MirrorName && (s.GetSizeBytes()%resource.MiB != 0 || s.GetSizeBytes() > math.MaxInt64):
		return resource.Invalidf("share %s: invalid size of %d bytes (want whole MiB, and less than 8 EiB)", name, s.GetSizeBytes())
	}
	seen := map[netip.Prefix]bool{}
	for _, grant := range s.GetExport().GetAllow() {
		p, err := sharerecord.ParseCIDR(grant.GetCidr())
		switch {
		case err != nil:
			return resource.Invalidf("share %s: %w", name, err)
		case p.Bits() > maxIPv6Bits && !p.IsSingleIP():
			return resource.Invalidf("share %s: unsupported CIDR %s (want a prefix length of at most %d, or a single address)",
				name, p, maxIPv6Bits)
		case seen[p]:
			return resource.Invalidf("share %s: %s is allowed twice", name, p)
		}
		seen[p] = true
	}
	return nil
}

// checkChange returns an error if a share cannot be changed from one spec to another.
func checkChange(st *catalog.State, name string, from, to *argonv1.ShareSpec) error {
	was, is := from.GetExport(), to.GetExport()
	switch {
	case (was.GetReadOnly() != is.GetReadOnly() || was.GetRootSquash() != is.GetRootSquash()) && sharerecord.MountedDirectly(st, name):
		return resource.Errorf(resource.ReasonInUse,
			"share %s: read-only and root squash cannot change while apps or servers mount it directly from Ceph", name)
	case to.GetSizeBytes() < from.GetSizeBytes():
		return resource.Invalidf("share %s cannot shrink from %s to %s",
			name, humanize.IBytes(from.GetSizeBytes()), humanize.IBytes(to.GetSizeBytes()))
	}
	return nil
}

// appSpec returns the spec of the app that serves a share. The file server has the highest priority,
// so that no client preempts it or starts before it. It is not rebalanced, because
// every move stalls all of its clients.
func appSpec(name string, s *argonv1.ShareSpec) *argonv1.AppSpec {
	template := &argonv1.MachineSpec{
		MemoryBytes: s.GetMemoryBytes(), Priority: argonv1.Priority_PRIORITY_HIGHEST,
		Rebalance: argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER,
		Container: &argonv1.Container{
			Export: s.GetExport(), WritableLayerBytes: layerBytes, Health: &argonv1.HealthCheck{Port: share.Port},
		},
	}
	if s.GetNetworkId() != "" {
		template.Networks = []*argonv1.NetworkInterface{{NetworkId: s.GetNetworkId()}}
	}
	volume := &argonv1.AppVolume{
		Name: sharerecord.VolumeName(name), Path: share.VolumeDir, FileSystem: "xfs", SizeBytes: s.GetSizeBytes(),
		Replicas: s.GetReplicas(),
		Storage:  &argonv1.Storage{Store: driver.MirrorName},
	}
	if s.GetStore() != driver.MirrorName {
		volume.Name, volume.SizeBytes = sharerecord.RecoveryVolumeName(name), minSize
	}
	return &argonv1.AppSpec{Singleton: true, Instances: new(uint32(1)), Template: template, Volumes: []*argonv1.AppVolume{volume}}
}

func volumeName(app *catalogv1.App) string { return app.GetSpec().GetVolumes()[0].GetName() }

// specOf is the inverse of appSpec. It also reflects changes that were made to the volume directly.
func specOf(st *catalog.State, app *catalogv1.App) *argonv1.ShareSpec {
	template, want := app.GetSpec().GetTemplate(), app.GetSpec().GetVolumes()[0]
	v := catalog.Named(&st.Volumes, want.GetName())
	spec := &argonv1.ShareSpec{
		Store: storeOf(app), SizeBytes: max(want.GetSizeBytes(), v.GetSizeBytes(), v.GetDesiredSizeBytes()),
		Replicas:  cmp.Or(v.GetDesiredReplicas(), want.GetReplicas()),
		NetworkId: sharerecord.NetworkID(template), MemoryBytes: template.GetMemoryBytes(), Export: template.GetContainer().GetExport(),
	}
	if subvolume := app.GetSubvolume(); subvolume != nil {
		spec.SizeBytes, spec.Replicas = subvolume.GetSizeBytes(), 0
	}
	return spec
}

// CheckStored validates the share that a stored file server app implements.
func CheckStored(st *catalog.State, app *catalogv1.App) error {
	return standard.Validate(Kind(), &argonv1.Share{Meta: app.GetMeta(), Spec: specOf(st, app)})
}
