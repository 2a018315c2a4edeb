package placement

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// condition is a requirement that a workload places on a server, other than capacity.
type condition struct {
	holds func(*candidate) bool
	// none is the error to return if no server meets the condition.
	none error
}

// conditions returns the conditions that a server must meet to run the workload. They do not cover d.On.
func (d *Demand) conditions(st *catalog.State) (must []condition, err error) {
	add := func(none error, holds func(s *argonv1.Server) bool) {
		must = append(must, condition{func(c *candidate) bool { return holds(c.server) }, none})
	}
	needs := func(capability argonv1.Capability, none string) {
		add(errors.New(none), func(s *argonv1.Server) bool { return record.HasCapability(s, capability) })
	}

	local, err := pinningVolume(st, d.Volumes)
	if err != nil {
		return nil, err
	}
	if local != nil {
		home := driver.Home(local)
		none := localVolumeError(st, local)
		if !CanRunWorkloads(st, home) {
			none = fmt.Errorf("%w, which is not accepting machines", none)
		}
		add(none, func(s *argonv1.Server) bool { return s.GetMeta().GetId() == home })
	}
	if slices.ContainsFunc(d.Volumes, func(id string) bool { return driver.NeedsClient(st.Volumes.Get(id)) }) {
		add(errors.New("no available server can attach a volume in Ceph: this requires "+driver.ClientRequirement), driver.HasClient)
	}
	if d.Trusted {
		add(errors.New("a message bus needs a server with the vote role, and no such server is available"),
			func(s *argonv1.Server) bool { return record.HasRole(s, record.RoleVote) })
	}
	if d.Zone != "" {
		add(fmt.Errorf("no available server in zone %s", d.Zone), func(s *argonv1.Server) bool { return record.InZone(s, d.Zone) })
	}
	for _, key := range slices.Sorted(maps.Keys(d.Labels)) {
		want := d.Labels[key]
		add(fmt.Errorf("no available server has the label %s=%s", key, want), func(s *argonv1.Server) bool {
			value, ok := s.GetMeta().GetLabels()[key]
			return ok && value == want
		})
	}
	if d.isContainer() {
		must = append(must, condition{
			func(c *candidate) bool { return c.apps },
			errors.New("no available server can run apps or system containers: this requires runc (installed and run as root) and mkfs.ext4"),
		})
	}
	if d.Networks {
		must = append(must, condition{func(c *candidate) bool { return c.networks }, errors.New("no available server supports networks")})
	}
	for _, lan := range d.LANs {
		add(fmt.Errorf("no available server has %s", record.BridgedRequirement(lan)), func(s *argonv1.Server) bool {
			return record.SupportsBridged(s, lan)
		})
	}
	if d.KVM {
		must = append(must, condition{func(c *candidate) bool { return c.kvm && d.native(c) }, ErrNoKVM})
	}
	if d.NoEmulation {
		must = append(must, condition{
			func(c *candidate) bool { return !d.Emulated && d.accelerated(c) },
			errors.New("no available server can run the machine without emulation, which a cluster admin has not allowed for its project"),
		})
	}
	if d.KeepsAcceleration {
		must = append(must, condition{
			d.accelerated,
			fmt.Errorf("no available server has hardware acceleration, and %w", ErrWasAccelerated),
		})
	}
	if d.Nested {
		add(errors.New("no available server supports nested virtualization: load kvm_intel or kvm_amd with nested=1"),
			record.SupportsNesting)
	}
	if v := d.MachineVersion; v != "" {
		add(fmt.Errorf("no available server's QEMU has version %s of the machine type: "+
			"upgrade QEMU, or use --machine-version newest", v),
			func(s *argonv1.Server) bool { return record.MachineVersionFits(v, s) == nil })
	}
	if d.NoXen {
		must = append(must, condition{
			func(c *candidate) bool { return !d.usesXen(c) },
			errors.New("only Xen servers are available, and a cluster admin has not allowed direct kernel boot on Xen for the project"),
		})
	}
	if d.TPM {
		needs(record.CapTPM, "no available server can provide a TPM: install swtpm")
	}
	if d.FaultTolerant {
		needs(record.CapFaultTolerance, "fault tolerance needs an x86-64 server with Linux 6.7 or later")
	}
	if d.NFSServer {
		needs(record.CapNFSServer, "no available server can serve a share: install nfs-ganesha, nfs-ganesha-vfs and xfsprogs")
	}
	if d.CephFSGateway {
		needs(record.CapCephFSGateway, "no available server can serve a share from Ceph: install nfs-ganesha-ceph")
	}
	if d.CephFSClient {
		add(errors.New("no available server can mount CephFS: install ceph-common and ceph-fuse on a server with the vote role"),
			func(s *argonv1.Server) bool {
				return record.HasCapability(s, record.CapCephFSClient) && !record.Confined(s)
			})
	}
	if d.NFSClient {
		needs(record.CapNFSClient, "no available server can mount a share: this requires a kernel with the NFS 4 client (module nfsv4)")
	}
	for _, e := range d.ExternalShares {
		add(fmt.Errorf("no available server has the host path of external share %s", e.GetMeta().GetName()),
			func(s *argonv1.Server) bool { return sharerecord.AvailableOn(e, s.GetMeta().GetId()) })
	}
	if d.Started.GetCpuLevel() != argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED {
		add(errors.New("no available server has a CPU compatible with the one the machine was started on"),
			func(s *argonv1.Server) bool { return record.ProcessorFits(d.Started, s) == nil })
	}
	if d.Started.GetRevision() > 0 {
		add(errors.New("the machine was started by a newer version of Argon than the available servers run"),
			func(s *argonv1.Server) bool { return record.RevisionFits(d.Started, s) == nil })
	}
	if d.Level != argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED {
		add(fmt.Errorf("%w %s", ErrCPULevel, record.FormatEnum(d.Level)),
			func(s *argonv1.Server) bool { return !record.ProcessorBelow(s, d.Level) })
	}
	return append(must, dedicatedConditions(st, d.Dedicated)...), nil
}

// accelerated reports whether a server can run the machine without emulation.
func (d *Demand) accelerated(c *candidate) bool { return c.kvm && d.native(c) || d.usesXen(c) }

// refusal is the key under which a failure to place a workload is cached. It is used only for a
// Demand that specifies nothing but resources and the kind of workload. If such a Demand fits on no
// server, an identical Demand does not fit either.
type refusal struct {
	Need
	app, networks, kvm, accelerated bool
	version                         string
	level                           argonv1.CpuLevel
	hosts                           uint64 // Demand.HostArchitectures as a bit set
}

// refusalKey returns the key under which a failure to place this demand is cached. ok is false if
// the demand has constraints other than resources and the kind of workload, and so cannot be
// cached.
func (d *Demand) refusalKey(must []condition) (r refusal, ok bool) {
	r = refusal{d.Need, d.isContainer(), d.Networks, d.KVM, d.KeepsAcceleration, d.MachineVersion, d.Level, 0}
	for _, a := range d.HostArchitectures {
		r.hosts |= 1 << uint32(a)
	}
	conditions := 0
	for _, is := range []bool{r.app, r.networks, r.kvm, r.accelerated, r.version != "", r.level != 0} {
		if is {
			conditions++
		}
	}
	return r, d.On == "" && len(d.Not) == 0 && len(must) == conditions
}
