// Package appplan contains the logic that is specific to apps: which instances an app should have, and
// the spec of each.
//
// It contains pure functions of catalog records, and uses no I/O or clocks. Logic shared by
// instances and machines is elsewhere: the assignment lifecycle and the server requirements are in
// package workload.
package appplan

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Slot identifies one desired instance.
type Slot struct {
	// Number is the instance number, starting at 1.
	Number uint32
	// ServerID, if set, is the only server on which the instance may run.
	ServerID string
}

// MaxInstances limits the instances of a service and the tasks of a job.
const MaxInstances = 10_000

// Count returns the number of instances or tasks that a spec requests, which is 0 for an app that runs on
// every server. The result is at most MaxInstances, even if the spec is invalid.
func Count(s *argonv1.AppSpec) uint32 {
	return min(max(s.GetInstances(), s.GetJob().GetTasks()), MaxInstances)
}

// Slots returns one Slot for each instance that the app should have, sorted by instance number.
//
// If the app runs on every server, existing instances keep their numbers, and a server without an
// instance gets a free number that has volumes, or else the lowest free number. A number is skipped if that
// instance's local volumes are on another server. The other server can then reuse those volumes when it comes back.
func Slots(st *catalog.State, app *catalogv1.App) []Slot {
	if !app.GetSpec().GetEverywhere() {
		list := make([]Slot, Count(app.GetSpec()))
		for i := range list {
			list[i].Number = uint32(i + 1)
		}
		return list
	}
	free := newFreeNumbers(st, app)
	accepts := record.AcceptsWorkloads
	if record.ServerMount(app.GetSpec().GetTemplate()) != nil {
		accepts = record.AcceptsMounts
	}
	var list []Slot
	for id, s := range st.Servers.All() {
		if accepts(s) && MatchesServer(st, app, s) {
			list = append(list, Slot{Number: free.takeFor(st, app, id), ServerID: id})
		}
	}
	slices.SortFunc(list, func(a, b Slot) int { return cmp.Compare(a.Number, b.Number) })
	return list
}

// Numbers returns the numbers that the given count of an app's instances have or will get. They have gaps if the app
// runs on every server. A server that runs no instance now, such as a drained one, counts with the number that it would get.
func Numbers(st *catalog.State, app *catalogv1.App, count int) (numbers []uint32) {
	free, served := newFreeNumbers(st, app), map[string]bool{}
	for _, slot := range Slots(st, app) {
		numbers = append(numbers, slot.Number)
		free.taken[slot.Number], served[slot.ServerID] = true, true
	}
	for id := range st.Servers.All() {
		if len(numbers) >= count {
			break
		}
		if !served[id] {
			numbers = append(numbers, free.takeFor(st, app, id))
		}
	}
	for len(numbers) < count {
		numbers = append(numbers, free.take(func(uint32) bool { return true }))
	}
	return numbers[:count]
}

// freeNumbers hands out an app's instance numbers: first the numbers with volumes, and then the lowest.
type freeNumbers struct {
	taken       map[uint32]bool
	at          map[string]uint32 // the existing instances, by server ID
	withVolumes func() []uint32   // in ascending order
	skipped     int               // This many numbers at the start of withVolumes are taken.
	lowest      uint32            // All lower numbers are taken.
}

func newFreeNumbers(st *catalog.State, app *catalogv1.App) *freeNumbers {
	f := &freeNumbers{taken: map[uint32]bool{0: true}, at: map[string]uint32{}}
	if app.GetSpec().GetEverywhere() {
		for m := range st.InstancesOf(app.GetMeta().GetId()) {
			of := m.GetInstanceOf()
			f.at[of.GetServerId()], f.taken[of.GetNumber()] = of.GetNumber(), true
		}
	}
	f.withVolumes = sync.OnceValue(func() (numbers []uint32) {
		for _, mount := range app.GetSpec().GetVolumes() {
			if !PerInstance(mount) {
				continue
			}
			for n := range MountedVolumes(st, app, mount) {
				if n <= MaxInstances {
					numbers = append(numbers, n)
				}
			}
		}
		slices.Sort(numbers)
		return numbers
	})
	return f
}

// takeFor returns the number of the instance on a server. If there is none, it takes a number that the server can use.
func (f *freeNumbers) takeFor(st *catalog.State, app *catalogv1.App, serverID string) uint32 {
	if n := f.at[serverID]; n != 0 {
		return n
	}
	return f.take(func(n uint32) bool { return !hasVolumeElsewhere(st, app, n, serverID) })
}

// take returns the first free number that is suitable, and marks it as taken.
func (f *freeNumbers) take(suitable func(uint32) bool) uint32 {
	usable := func(n uint32) bool { return !f.taken[n] && suitable(n) }
	for f.taken[f.lowest] {
		f.lowest++
	}
	preferred := f.withVolumes()[f.skipped:]
	for len(preferred) > 0 && f.taken[preferred[0]] {
		preferred, f.skipped = preferred[1:], f.skipped+1
	}
	n := f.lowest
	if i := slices.IndexFunc(preferred, usable); i >= 0 {
		n = preferred[i]
	}
	for !usable(n) {
		n++
	}
	f.taken[n] = true
	return n
}

// IsSurplus reports whether m is an instance that its app no longer needs, or needs only during an update.
func IsSurplus(st *catalog.State, m *catalogv1.Machine) bool {
	app := st.Apps.Get(m.GetInstanceOf().GetAppId())
	fills := func(s Slot) bool { return s.Number == m.GetInstanceOf().GetNumber() }
	return app != nil && (app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED || !slices.ContainsFunc(Slots(st, app), fills))
}

// hasVolumeElsewhere reports whether the instance with this number needs a volume that is local to
// another server. Only per-instance volumes count: any other volume would rule out every number.
func hasVolumeElsewhere(st *catalog.State, app *catalogv1.App, number uint32, serverID string) bool {
	return slices.ContainsFunc(app.GetSpec().GetVolumes(), func(v *argonv1.AppVolume) bool {
		home := driver.Home(catalog.NamedIn(&st.Volumes, app.GetMeta().GetProject(), VolumeName(v, number)))
		return PerInstance(v) && home != "" && home != serverID
	})
}

// MatchesServer reports whether a server has the architecture, zone, labels and host paths that the app requires.
func MatchesServer(st *catalog.State, app *catalogv1.App, s *argonv1.Server) bool {
	if at := record.ServerMount(app.GetSpec().GetTemplate()); at != nil {
		return at.GetServerId() == s.GetMeta().GetId()
	}
	image := st.Images.Get(app.GetSpec().GetTemplate().GetContainer().GetImageId())
	if image != nil && !slices.Contains(record.AppArchitectures(image), record.ServerArchitecture(s)) {
		return false
	}
	if zone := app.GetSpec().GetZone(); zone != "" && !record.InZone(s, zone) {
		return false
	}
	for key, value := range app.GetSpec().GetServerLabels() {
		if has, ok := s.GetMeta().GetLabels()[key]; !ok || has != value {
			return false
		}
	}
	lacks := func(e *catalogv1.ExternalShare) bool { return !sharerecord.AvailableOn(e, s.GetMeta().GetId()) }
	return !slices.ContainsFunc(sharerecord.ExternalOf(st, app.GetSpec().GetTemplate()), lacks)
}

// Name returns an instance's name, which is also its machine name and its host name on the network.
// The app's own name refers to all its instances together.
func Name(app *catalogv1.App, number uint32) string {
	if app.GetSpec().GetSingleton() {
		return app.GetMeta().GetName()
	}
	return numberedName(app.GetMeta().GetName(), number)
}

func numberedName(app string, number uint32) string { return fmt.Sprintf("%s-%d", app, number) }

// PendingID returns the record.PendingInstance value of an instance. The value includes the number even for a
// singleton, so that it remains valid if the app becomes a singleton or ceases to be one.
func PendingID(appID, app string, number uint32) string {
	return record.PendingInstance(appID, numberedName(app, number))
}

// VolumeName returns the name of a volume for the given instance number.
func VolumeName(v *argonv1.AppVolume, number uint32) string {
	return expandInstance(v.GetName(), number)
}

// SecretsDir is the default directory for an instance's secret files.
const SecretsDir = "/run/secrets"

// NewVolumeBytes is the default size of a new volume.
const NewVolumeBytes = 10 << 30

// NewVolume returns the record of a new volume for an instance, without an ID or replicas. st must select the
// app's project.
func NewVolume(st *catalog.State, want *argonv1.AppVolume, number uint32) *catalogv1.Volume {
	storage := driver.WithProjectRules(st, want.GetStorage())
	v := &catalogv1.Volume{
		Meta:      &argonv1.Meta{Name: VolumeName(want, number)},
		SizeBytes: cmp.Or(want.GetSizeBytes(), NewVolumeBytes), DesiredReplicas: cmp.Or(want.GetReplicas(), 2), NextReplicaId: 1,
		Storage: driver.Constraints(storage),
	}
	if want.GetLocal() {
		v.Store, v.DesiredReplicas = driver.DefaultLocal, 1
	} else if name := driver.SelectStore(st, storage, want.GetReplicas()); name != driver.MirrorName {
		v.Store, v.StoreName = driver.Engine(name)
	}
	return v
}

// InstancePlaceholder stands for the instance number in an app's spec.
const InstancePlaceholder = "{instance}"

// PerInstance reports whether a mount gives each instance its own volume.
func PerInstance(v *argonv1.AppVolume) bool {
	return strings.Contains(v.GetName(), InstancePlaceholder)
}

// expandInstance replaces {instance} in text with the instance number.
func expandInstance(text string, number uint32) string {
	return strings.ReplaceAll(text, InstancePlaceholder, strconv.FormatUint(uint64(number), 10))
}

// ApplySpec updates an instance's record to the app's current revision. The instance keeps its
// addresses in the networks that it remains in. Its volumes must already exist. The error is a
// single line that names the unavailable resource.
func ApplySpec(st *catalog.State, app *catalogv1.App, m *catalogv1.Machine) error {
	had, number := m.GetSpec().GetNetworks(), m.GetInstanceOf().GetNumber()
	mounted := m.GetSpec().GetVolumeIds()
	m.Spec = proto.CloneOf(app.GetSpec().GetTemplate())
	for _, list := range [][]string{m.Spec.Container.GetCommand(), m.Spec.Container.GetArguments(), m.Spec.Container.GetEnvironment()} {
		for i := range list {
			list[i] = expandInstance(list[i], number)
		}
	}
	if c := m.Spec.Container; c != nil {
		c.Hostname = expandInstance(c.GetHostname(), number)
	}
	m.Meta.Labels = app.GetMeta().GetLabels()
	m.Restricted = app.GetRestricted()
	if ended, _ := HasEnded(m); ended && m.GetInstanceOf().GetRevision() != app.GetRevision() {
		m.InstanceOf.Result = nil
	}
	m.InstanceOf.Revision, m.InstanceOf.Concurrent = app.GetRevision(), !app.GetSpec().GetSingleton()
	m.InstanceOf.NextImageId, m.InstanceOf.RevisionEpoch = "", m.GetAssignment().GetEpoch()
	for _, n := range m.GetSpec().GetNetworks() {
		i := slices.IndexFunc(had, func(h *argonv1.NetworkInterface) bool { return h.GetNetworkId() == n.GetNetworkId() })
		if i >= 0 && len(n.GetAddresses()) == 0 {
			n.Addresses = had[i].GetAddresses()
		}
	}
	// Admission checks only the template, so a MAC address that an earlier template chose must not outlast it.
	assigned := slices.DeleteFunc(slices.Clone(had), func(h *argonv1.NetworkInterface) bool {
		return !hypervisor.IsAssignable(h.GetMac())
	})
	m.Spec.Networks = workload.Interfaces(m.GetMeta().GetId(), m.GetSpec().GetNetworks(), assigned)
	for _, n := range m.GetSpec().GetNetworks() {
		if err := assignAddresses(st, m, n); err != nil {
			return err
		}
	}
	if err := checkClaims(st, app, m); err != nil {
		return err
	}
	m.Spec.VolumeIds, m.Spec.Container.Mounts = nil, instanceMounts(app.GetSpec().GetVolumes())
	for _, v := range DistinctVolumes(app.GetSpec().GetVolumes()) {
		name := VolumeName(v, number)
		volume := catalog.NamedIn(&st.Volumes, app.GetMeta().GetProject(), name)
		if volume == nil {
			return fmt.Errorf("volume %s does not exist", name)
		}
		if !slices.Contains(mounted, volume.GetMeta().GetId()) {
			if err := checkAvailable(st, app, v, volume); err != nil {
				return err
			}
		}
		for user := range st.MachinesOf(volume.GetMeta().GetId()) {
			if user.GetMeta().GetId() == m.GetMeta().GetId() {
				continue
			}
			if err := checkHandover(st, app, user, name); err != nil {
				return err
			}
		}
		m.Spec.VolumeIds = append(m.Spec.VolumeIds, volume.GetMeta().GetId())
	}
	if workload.HasLocalVolume(st, m) {
		m.Spec.OnFailure = cmp.Or(m.GetSpec().GetOnFailure(), argonv1.FailoverPolicy_FAILOVER_POLICY_STAY)
	}
	return nil
}

// checkClaims returns an error if another workload has an address or a published port that an app's
// template names. Such a conflict can arise after the API has accepted the template, while the app has
// no instance or before an automatic rollback.
func checkClaims(st *catalog.State, app *catalogv1.App, m *catalogv1.Machine) error {
	for _, nic := range app.GetSpec().GetTemplate().GetNetworks() {
		users := slices.Collect(st.MachinesWithMAC(nic.GetMac()))
		for _, address := range nic.GetAddresses() {
			users = slices.AppendSeq(users, st.MachinesWithAddress(nic.GetNetworkId(), address))
		}
		if slices.ContainsFunc(users, func(user *catalogv1.Machine) bool { return user.GetMeta().GetId() != m.GetMeta().GetId() }) {
			return errors.New("another workload has the requested IP or MAC address")
		}
	}
	for _, p := range m.GetSpec().GetPorts() {
		for user := range st.MachinesAt(p.GetClusterPort()) {
			if !workload.Publishes(user.GetSpec(), p) {
				continue
			}
			if user.GetInstanceOf().GetAppId() != app.GetMeta().GetId() {
				return fmt.Errorf("another workload publishes port %s", record.FormatPort(p.GetClusterPort(), p.GetUdp()))
			}
			break // A port has one owner.
		}
	}
	return nil
}

// MountOf returns the mount for an app volume.
func MountOf(v *argonv1.AppVolume) *argonv1.Mount {
	return &argonv1.Mount{
		Path: v.GetPath(), ReadOnly: v.GetReadOnly(), FileSystem: v.GetFileSystem(), NoCopy: v.GetNoCopy(),
		SubPath: v.GetSubPath(),
	}
}

// assignAddresses allocates the missing IP addresses of an instance's interface, so that the
// interface has one address in each subnet of its network.
func assignAddresses(st *catalog.State, m *catalogv1.Machine, i *argonv1.NetworkInterface) error {
	n := st.Networks.Get(i.GetNetworkId())
	if n == nil {
		return fmt.Errorf("network %s does not exist", i.GetNetworkId())
	}
	for _, p := range record.Subnets(n) {
		if slices.ContainsFunc(i.GetAddresses(), func(text string) bool {
			a, err := netip.ParseAddr(text)
			return err == nil && p.Contains(a)
		}) {
			continue
		}
		a, err := workload.FreeAddress(st, n, p, m)
		if err != nil {
			return fmt.Errorf("allocate address in network %s: %w", n.GetMeta().GetName(), err)
		}
		i.Addresses = append(slices.Clone(i.GetAddresses()), a.String())
	}
	return nil
}

// Account returns the NATS account of an app's instance: the messaging group if set, and otherwise the app's name.
// Apps in different projects never share an account.
func Account(st *catalog.State, instance *catalogv1.Machine) string {
	return account(st, instance.GetMeta().GetProject(), instance.GetInstanceOf().GetApp(), instance.GetSpec())
}

func account(st *catalog.State, project, app string, spec *argonv1.MachineSpec) string {
	return record.Qualify(st.ProjectIdentity(project), cmp.Or(spec.GetContainer().GetMessagingGroup(), app))
}

// Accounts returns the NATS accounts of a project's apps. It includes accounts that are still used
// by old instances during a rolling update.
func Accounts(st *catalog.State, project string) (list []string) {
	st = st.In(project)
	for app := range st.Apps.InProject() {
		specs := []*argonv1.AppSpec{app.GetSpec()}
		if n := len(app.GetHistory()); app.GetUpdating() && n > 0 {
			specs = append(specs, app.GetHistory()[n-1].GetSpec())
		}
		for _, s := range specs {
			list = append(list, account(st, project, app.GetMeta().GetName(), s.GetTemplate()))
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// MinHealthyTime is how long an instance must be healthy before the app's next instance is replaced
// or moved.
const MinHealthyTime = 3 * time.Second

// MaxUnavailable returns how many of an app's instances may be down at the same time, given their
// total number.
func MaxUnavailable(app *catalogv1.App, instances int) int {
	if least := int(app.GetSpec().GetMinAvailable()); least > 0 {
		return max(1, instances-least)
	}
	return max(1, instances/10)
}

// CanReload reports whether an instance can be updated in place. That is the case if a reload
// signal is configured and the specs differ only in the contents of secret files.
func CanReload(is, next *argonv1.MachineSpec) bool {
	if next.GetContainer().GetReloadSignal() == "" {
		return false
	}
	is, next = proto.CloneOf(is), proto.CloneOf(next)
	for _, s := range []*argonv1.MachineSpec{is, next} {
		for _, use := range s.GetContainer().GetSecrets() {
			if use.GetVariable() == "" {
				use.Version = 0
			}
		}
	}
	return SameRuntime(is, next)
}

// SameRuntime reports whether two specs differ only in fields that can be changed without
// restarting an instance.
func SameRuntime(is, next *argonv1.MachineSpec) bool {
	is = proto.CloneOf(is)
	is.Rebalance, is.Priority, is.OnFailure = next.GetRebalance(), next.GetPriority(), next.GetOnFailure()
	if record.IsFileServer(is) && record.IsFileServer(next) { // the agent sends changes to the running file server
		is.Container.Export = next.GetContainer().GetExport()
	}
	return proto.Equal(is, next)
}

// SameInstances reports whether two app specs produce identical instances, so that none has to be
// replaced.
func SameInstances(a, b *argonv1.AppSpec) bool {
	a, b = proto.CloneOf(a), proto.CloneOf(b)
	for _, s := range []*argonv1.AppSpec{a, b} {
		s.Instances, s.Everywhere, s.AllowMessaging = nil, false, nil
		s.Zone, s.ServerLabels, s.MinAvailable = "", nil, 0
		s.UpdateDeadline, s.OnUpdateFailure = nil, argonv1.OnUpdateFailure_ON_UPDATE_FAILURE_UNSPECIFIED
		s.UpdateOrder, s.DependsOn, s.BackupHooks = argonv1.UpdateOrder_UPDATE_ORDER_UNSPECIFIED, nil, nil
		for _, v := range s.GetVolumes() {
			v.SizeBytes, v.Replicas = 0, 0 // Both can change while the volume is mounted.
		}
	}
	return proto.Equal(a, b)
}
