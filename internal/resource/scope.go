package resource

import (
	"context"
	"iter"
	"slices"

	"github.com/dustin/go-humanize/english"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// VoterNames returns the names of the voters, as in "s1, s2 or s3".
func VoterNames(st *catalog.State) string {
	names := NamesOf(st.Voters())
	slices.Sort(names)
	return english.WordSeries(names, "or")
}

// Scope is the set of objects that a caller may see.
type Scope struct {
	State *catalog.State
	// ConfinedTo is the ID of the confined server (one without the vote role) that made or
	// forwarded the call. It is empty for a caller that may see everything.
	ConfinedTo string
	// Tenant is set if the caller has roles only in projects, and none for the whole cluster.
	Tenant bool
	rights authz.Rights
}

// CallerScope returns the set of objects that the caller is allowed to see. If the caller is a
// server that was removed during the call, it is treated as a confined server.
func CallerScope(ctx context.Context, st *catalog.State) Scope {
	rights := RightsOf(ctx, st)
	scope := Scope{State: st, Tenant: rights.Cluster == authz.None, rights: rights}
	if from := CallerFrom(ctx).Server(); from != nil {
		if s := st.Servers.Get(from.ID); s == nil || record.Confined(s) {
			scope.ConfinedTo = from.ID
		}
	}
	return scope
}

func (s Scope) Confined() bool { return s.ConfinedTo != "" }

// HasMachine reports whether the caller may see the machine. A confined server may see only the
// machines that are placed on it or are migrating to it.
func (s Scope) HasMachine(m *catalogv1.Machine) bool {
	a := m.GetAssignment()
	return !s.Confined() || a.GetServerId() == s.ConfinedTo || a.GetMigration().GetToServerId() == s.ConfinedTo
}

// HasVolume reports whether the caller may see the volume. A confined server may see only the
// volumes that it has attached or stores a replica of.
func (s Scope) HasVolume(v *catalogv1.Volume) bool {
	return !s.Confined() || IsVolumeOn(v, s.ConfinedTo)
}

// hasImage reports whether the caller is allowed to see the image. A confined server is allowed to
// see an image only if the server is assigned to store a copy, or needs the image for a workload.
func (s Scope) hasImage(i *catalogv1.Image) bool {
	if !s.Confined() || slices.ContainsFunc(i.GetCopies(), func(c *argonv1.ImageCopy) bool { return c.GetServerId() == s.ConfinedTo }) {
		return true
	}
	_, needed := s.State.ImagesNeededOn(s.ConfinedTo)[i.GetMeta().GetId()]
	return needed
}

// ObjectRef identifies a record by its name or by its ID.
type ObjectRef struct {
	Kind, Key string
	IsName    bool
}

func lookUp[T any](records *catalog.Records[T], ref ObjectRef) T {
	if ref.IsName {
		return catalog.Named(records, ref.Key)
	}
	return records.Get(ref.Key)
}

// Has reports whether an object is in the scope.
func (s Scope) Has(ref ObjectRef) bool {
	switch ref.Kind {
	case "machine":
		return s.HasMachine(lookUp(&s.State.Machines, ref))
	case "volume":
		return s.HasVolume(lookUp(&s.State.Volumes, ref))
	case "image":
		return s.hasImage(lookUp(&s.State.Images, ref))
	}
	return !s.Confined()
}

func (s Scope) ErrNotAssigned(ref ObjectRef) error {
	return Errorf(ReasonNotAllowed,
		"%s %.130q is not assigned to server %s, which never votes and can access only its own objects: run the command on %s",
		ref.Kind, ref.Key, ServerName(s.State, s.ConfinedTo), VoterNames(s.State))
}

// RedactServers removes the fields that describe the workloads and volumes of other servers.
func (s Scope) RedactServers(servers ...*argonv1.ServerView) {
	for _, v := range servers {
		if s.Tenant {
			replace(v, &argonv1.ServerView{Server: tenantServer(v.GetServer()), Alive: v.GetAlive()})
		}
		if s.Confined() && v.GetServer().GetMeta().GetId() != s.ConfinedTo {
			hidden := v.GetDraining()
			v.Draining, v.RemovalRisks, v.ShutdownRisks, v.Usage = nil, nil, nil, nil
			v.Hints = slices.DeleteFunc(v.Hints, func(h *argonv1.Hint) bool { return slices.Contains(hidden, h.GetText()) })
		}
	}
}

// RedactStatus removes from the cluster status any text that could name an object that the caller
// is not allowed to see. The warnings are replaced with the number of warnings.
func (s Scope) RedactStatus(res *argonv1.StatusResponse) {
	if s.Tenant {
		s.RedactServers(res.GetServers()...)
		replace(res, &argonv1.StatusResponse{
			State: res.GetState(), Detail: res.GetDetail(), Version: res.GetVersion(), Servers: res.GetServers(),
			Server: tenantServer(res.GetServer()),
			Cluster: &argonv1.Cluster{
				Id: res.GetCluster().GetId(), Name: res.GetCluster().GetName(),
				CaCertificatePem: res.GetCluster().GetCaCertificatePem(),
			},
		})
		for project := range s.rights.Projects {
			countProject(res, s.State.In(project))
		}
	}
	if !s.Confined() {
		return
	}
	s.RedactServers(res.GetServers()...)
	res.CaRotationBlockers, res.Hints, res.WithoutBackup = nil, nil, nil
	if res.Shutdown != nil {
		res.Shutdown.RemainingNames = nil
	}
	if res.GetSurvivability().GetLimit() == argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_REPLICAS {
		res.Survivability.Detail = "limited by the replicas of a volume or an image"
	}
	if n := len(res.GetWarnings()); n > 0 {
		hidden := record.Hint(english.Plural(n, "warning is", "warnings are")+" hidden on a server that never votes",
			Remedy(ActionAskVoter, "server", VoterNames(s.State)))
		res.Warnings, res.Hints = []string{hidden.GetText()}, Actionable(hidden)
	}
}

// tenantServer returns the fields of a server that a tenant needs to reach the API and to place
// workloads. It copies the allowed fields, so that a new field is hidden by default.
func tenantServer(s *argonv1.Server) *argonv1.Server {
	return &argonv1.Server{
		Meta:    &argonv1.Meta{Id: s.GetMeta().GetId(), Name: s.GetMeta().GetName(), Labels: s.GetMeta().GetLabels()},
		Address: s.GetAddress(), ApiPort: s.GetApiPort(), Zone: s.GetZone(), Witness: s.GetWitness(),
		Roles: s.GetRoles(), VoterRole: s.GetVoterRole(),
		Architecture: s.GetArchitecture(), Acceleration: s.GetAcceleration(), Capabilities: s.GetCapabilities(), Version: s.GetVersion(),
	}
}

// replace overwrites dst with a copy of src.
func replace[M proto.Message](dst, src M) {
	proto.Reset(dst)
	proto.Merge(dst, src)
}

// countProject adds the workloads and volumes of the selected project to the totals in res.
func countProject(res *argonv1.StatusResponse, st *catalog.State) {
	CountWorkloads(res, st, st.Machines.InProject())
	for v := range st.Volumes.InProject() {
		res.VolumesTotal++
		health, _ := driver.For(v).Health(st, v)
		if driver.Impaired(health) {
			res.VolumesDegraded++
		}
	}
}

// CountWorkloads adds machines and app instances to the totals in res.
func CountWorkloads(res *argonv1.StatusResponse, st *catalog.State, workloads iter.Seq[*catalogv1.Machine]) {
	for m := range workloads {
		if record.ServesShare(m.GetSpec()) {
			continue
		}
		total, running := &res.MachinesTotal, &res.MachinesRunning
		if record.IsInstance(m) {
			total, running = &res.InstancesTotal, &res.InstancesRunning
		}
		*total++
		if record.HasGuest(m) && placement.Alive(st, m.GetStatus().GetServerId()) {
			*running++
		}
	}
}
