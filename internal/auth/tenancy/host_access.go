package tenancy

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/reflect/protoreflect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/capability"
	"github.com/argon-cluster/argon/internal/host/runopts"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// Need is one use of a host feature by a workload.
type Need struct {
	Feature argonv1.HostAccess
	// What describes the use, as in "capability SYS_PTRACE".
	What string
}

// SpecOf returns the spec of a machine or the instance template of an app, and nil for other records.
func SpecOf(r catalog.Record) *argonv1.MachineSpec {
	switch r := r.(type) {
	case *catalogv1.Machine:
		return r.GetSpec()
	case *catalogv1.App:
		return r.GetSpec().GetTemplate()
	}
	return nil
}

// NeedsOf returns the host features without which a machine or an app cannot run.
func NeedsOf(st *catalog.State, r catalog.Record) (needs []Need) {
	spec := SpecOf(r)
	needs = append(spoofingNeeds(st, spec), declaredNeeds(spec)...)
	for _, p := range spec.GetPorts() {
		needs = append(needs, portNeeds(r.(record.Workload), p)...)
	}
	needs = append(needs, containerNeeds(spec.GetContainer())...)
	m, _ := r.(*catalogv1.Machine)
	if m == nil || record.IsContainer(m) {
		// An external share has its own grant.
		if slices.ContainsFunc(spec.GetShares(), func(use *argonv1.ShareMount) bool { return use.GetExternal() == "" }) {
			needs = append(needs, Need{argonv1.HostAccess_HOST_ACCESS_SHARE_MOUNTS, "a share in a container"})
		}
		return append(needs, cephExportNeeds(r)...)
	}
	for _, use := range spec.GetShares() {
		if sharerecord.InCeph(st.InProjectOf(m), use.GetName()) {
			needs = append(needs, cephNFSNeed(use.GetName(), ""))
		}
	}
	if page := spec.GetHugePageBytes(); page != 0 {
		needs = append(needs, Need{
			argonv1.HostAccess_HOST_ACCESS_HUGE_PAGES,
			humanize.IBytes(spec.GetMemoryBytes()) + " in huge pages of " + humanize.IBytes(page),
		})
	}
	if needsHostSockets(st, spec) {
		needs = append(needs, Need{argonv1.HostAccess_HOST_ACCESS_HOST_NETWORK, "user-mode networking"})
	}
	if record.WantsNesting(spec.GetModel()) {
		needs = append(needs, Need{argonv1.HostAccess_HOST_ACCESS_NESTED_VIRTUALIZATION, "nested virtualization"})
	}
	if !canVirtualize(st, spec) {
		needs = append(needs, Need{argonv1.HostAccess_HOST_ACCESS_EMULATION, "emulation"})
	}
	// Placement keeps a restricted machine off Xen, unless the machine asks for Xen. Any other may get there, even if Xen comes later.
	boot := spec.GetDirectBoot()
	suitsXen := hardware.PlatformOf(spec).XenMode != argonv1.XenMode_XEN_MODE_UNSPECIFIED
	if boot != nil && (hardware.WantsXen(spec.GetModel()) || !m.GetRestricted() && suitsXen) {
		needs = append(needs, Need{argonv1.HostAccess_HOST_ACCESS_XEN_KERNELS, "kernel " + boot.GetKernel() + " on Xen"})
		if boot.GetInitrd() != "" {
			needs = append(needs, Need{argonv1.HostAccess_HOST_ACCESS_XEN_KERNELS, "initrd " + boot.GetInitrd() + " on Xen"})
		}
	}
	return needs
}

// needsHostSockets reports whether a machine uses a user-mode NIC in a cluster that supports networks. For each flow of
// such a NIC, QEMU binds an ephemeral port of the server. The guest then receives any traffic that is sent to that port.
func needsHostSockets(st *catalog.State, spec *argonv1.MachineSpec) bool {
	nics, userMode := spec.GetNetworks(), func(nic *argonv1.NetworkInterface) bool { return nic.GetNetworkId() == "" }
	return (len(nics) == 0 || slices.ContainsFunc(nics, userMode)) &&
		anyServer(st, func(s *argonv1.Server) bool { return record.HasCapability(s, record.CapNetworks) })
}

// cephNFSNeed is the need of NFS access to a share in Ceph. With a forged file handle that names a snapshot, a client can read
// the attributes and the link target of any inode in the store, although the file server's key is restricted to a path.
func cephNFSNeed(share, from string) Need {
	return Need{argonv1.HostAccess_HOST_ACCESS_SHARE_MOUNTS, "NFS access to Ceph share " + share + from}
}

// cephExportNeeds returns the needs of a share in Ceph: its own, and one for each address range that may mount it.
func cephExportNeeds(r catalog.Record) []Need {
	app, _ := r.(*catalogv1.App)
	if app.GetSubvolume() == nil {
		return nil
	}
	name := app.GetMeta().GetName()
	needs := []Need{cephNFSNeed(name, "")}
	for _, allowed := range SpecOf(app).GetContainer().GetExport().GetAllow() {
		needs = append(needs, cephNFSNeed(name, " from "+allowed.GetCidr()))
	}
	return needs
}

// declaredNeeds returns the needs that the schema declares. The others depend on a field's value or on the cluster.
func declaredNeeds(spec *argonv1.MachineSpec) (needs []Need) {
	m := &argonv1.Machine{Spec: spec}
	for _, f := range restrictedFields() {
		if f.IsSet(m) {
			needs = append(needs, Need{schema.HostAccess(f), f.JSONName() + " " + f.Text(m)})
		}
	}
	return needs
}

var restrictedFields = sync.OnceValue(func() []schema.Field {
	return schema.Fields(&argonv1.Machine{}, func(f protoreflect.FieldDescriptor) bool { return schema.HostAccess(f) != 0 })
})

// portNeeds returns the ways in which a published port could pose as a service of the servers.
func portNeeds(w record.Workload, p *argonv1.PublishedPort) (needs []Need) {
	const feature = argonv1.HostAccess_HOST_ACCESS_LOW_PORTS
	port := "port " + record.FormatPort(p.GetClusterPort(), p.GetUdp())
	if p.GetClusterPort() < capability.FirstUnprivilegedPort {
		needs = append(needs, Need{feature, port})
	}
	if a := record.PortAddress(p); a.IsLoopback() {
		needs = append(needs, Need{feature, port + " on " + a.String()})
	} else if record.OpensOnLoopback(w, p) {
		needs = append(needs, Need{feature, port + " on localhost"})
	}
	return needs
}

// containerNeeds returns the options of a container that reach more of the kernel than the defaults.
func containerNeeds(c *argonv1.Container) (needs []Need) {
	add := func(format string, args ...any) {
		needs = append(needs, Need{argonv1.HostAccess_HOST_ACCESS_CAPABILITIES, fmt.Sprintf(format, args...)})
	}
	if c.GetSystem() {
		add("a system container")
	}
	for _, name := range c.GetCapabilities() {
		if !runopts.IsDefaultCapability(name) {
			add("capability %s", name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(c.GetSysctls())) {
		if !runopts.IsSafeSysctl(name) {
			add("sysctl %s=%s", name, c.GetSysctls()[name])
		}
	}
	for _, l := range c.GetUlimits() {
		if !runopts.IsSafeUlimit(l.GetName()) && l.GetHard() != 0 {
			add("ulimit %s=%d", l.GetName(), l.GetHard())
		}
	}
	return needs
}

// canVirtualize reports whether any server can run a machine without emulating it.
func canVirtualize(st *catalog.State, spec *argonv1.MachineSpec) bool {
	platform := hardware.PlatformOf(spec)
	return spec.GetAcceleration() != argonv1.Acceleration_ACCELERATION_TCG && anyServer(st, func(s *argonv1.Server) bool {
		return s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM && platform.Native(s) || platform.UsesXen(s)
	})
}

func anyServer(st *catalog.State, match func(*argonv1.Server) bool) bool {
	for s := range st.Servers.Values() {
		if match(s) {
			return true
		}
	}
	return false
}

// IsBuiltIn reports whether a container runs a part of Argon: a file server, a server's mount of a
// share, or a message bus.
func IsBuiltIn(s *argonv1.MachineSpec) bool {
	return record.ServesShare(s) || s.GetContainer().GetBus()
}

// Reserved describes a record that only cluster admins may create, change or remove, because it
// affects the servers or other projects. It returns "" for any other record.
func Reserved(st *catalog.State, r catalog.Record) string {
	switch r := r.(type) {
	case *catalogv1.Network:
		if r.GetSpec().GetBridged() != nil {
			return "a bridged network"
		}
	case *catalogv1.FirewallRule:
		for p := range st.Projects.Values() {
			if slices.Contains(p.GetSpec().GetNetworkIds(), r.GetSpec().GetNetworkId()) {
				return "a firewall rule of a shared network"
			}
		}
	case *catalogv1.Volume:
		return cmp.Or(reservedData(st, r), reservedData(st, st.Volumes.Get(r.GetBase().GetVolumeId())))
	}
	switch spec := SpecOf(r); {
	case spec.GetContainer().GetBus():
		return "a message bus"
	case len(spec.GetContainer().GetDevices()) > 0:
		return "an app with devices of its server"
	case spec.GetContainer().GetHostNetwork() && len(spec.GetShares()) > 0: // Its root is user 0 for the server's sockets.
		return "an app with both shares and the host network"
	case spec.GetContainer().GetHostNetwork() && record.MayPoseAsHost(r.(record.Workload)): // It can bind the ports of HTTPS and DNS.
		return "an admin's app in the host network"
	case record.ServerMount(spec) != nil:
		return "a server's mount of a share"
	case slices.ContainsFunc(spec.GetVolumeIds(), func(id string) bool { return HoldsMessages(st, st.Volumes.Get(id)) }):
		return "a machine with the volume of a message bus"
	}
	return ""
}

// reservedData is like Reserved for a volume, which may be nil, but ignores its base. An app can run programs from its
// volumes, and keep keys there.
func reservedData(st *catalog.State, v *catalogv1.Volume) string {
	if v == nil {
		return ""
	}
	if HoldsMessages(st, v) {
		return "the volume of a message bus"
	}
	st = st.InProjectOf(v)
	for app := range st.Apps.InProject() {
		if what := Reserved(st, app); what != "" && appplan.Reserves(st, app, v.GetMeta().GetName()) {
			return "a volume of " + what
		}
	}
	return ""
}

// HoldsMessages reports whether a volume belongs to a message bus.
func HoldsMessages(st *catalog.State, v *catalogv1.Volume) bool {
	if _, marked := v.GetMeta().GetLabels()[LabelMessages]; marked {
		return true
	}
	for m := range st.MachinesOf(v.GetMeta().GetId()) {
		return m.GetSpec().GetContainer().GetBus()
	}
	return false
}

// LabelMessages marks a volume for HoldsMessages. Like any change to such a volume, setting or removing
// the label requires a cluster admin.
const LabelMessages = "bus-data"

// MarkMessages records that a volume holds the messages of a bus, even while no bus uses it.
func MarkMessages(v *catalogv1.Volume) {
	labels := map[string]string{LabelMessages: "true"}
	maps.Copy(labels, v.GetMeta().GetLabels())
	v.Meta.Labels = labels
}

// CheckMount returns an error if an app may not start to use an existing volume. The members of its project can run
// commands in any app that is not reserved, and must not prepare the files that a bus parses.
func CheckMount(st *catalog.State, app *catalogv1.App, v *catalogv1.Volume) error {
	isBus, what := SpecOf(app).GetContainer().GetBus(), Reserved(st, v)
	switch {
	case isBus && !HoldsMessages(st, v): // A member may have prepared it.
		what = "not the volume of a message bus"
	case isBus, what == "", Reserved(st, app) != "" && !HoldsMessages(st, v):
		return nil
	}
	return fmt.Errorf("volume %s is %s: choose another volume", v.GetMeta().GetName(), what)
}

// Grantee is a machine or an app.
type Grantee interface {
	catalog.Record
	GetRequiredGrants() []argonv1.HostAccess
}

// RequiredGrants returns the field required_grants for a change from old, which may be nil, to g. The host
// access that a cluster admin adds requires no grant.
func RequiredGrants[T Grantee](st *catalog.State, old, g T, admin bool) (grants []argonv1.HostAccess) {
	had, inherited := NeedsOf(st, old), slices.Concat(old.GetRequiredGrants(), g.GetRequiredGrants())
	for _, need := range NeedsOf(st, g) {
		if slices.Contains(inherited, need.Feature) || !admin && !slices.Contains(had, need) {
			grants = append(grants, need.Feature)
		}
	}
	slices.Sort(grants)
	return slices.Compact(grants)
}

// CheckRequiredGrants returns an error if an app's project has lost a grant that the app requires.
func CheckRequiredGrants(st *catalog.State, app *catalogv1.App) error {
	project := app.GetMeta().GetProject()
	for _, feature := range app.GetRequiredGrants() {
		if !record.HasHostAccess(st.ProjectByKey(project), feature) {
			return fmt.Errorf("host access %s is no longer allowed in project %s",
				record.FormatEnum(feature), record.ProjectName(project))
		}
	}
	return nil
}
