package controller

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/tenancy"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/control/workload/shares"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file reconciles the number and revision of each app's instances. Instances are placed like
// machines (see machine.go).

// app plans the next step for an app's instances.
func (p *Planner) app(g *argonv1.App) {
	defer p.beginBatch(g)()
	instances := map[uint32]*argonv1.Machine{}
	for m := range p.st.InstancesOf(g.GetMeta().GetId()) {
		instances[m.GetInstanceOf().GetNumber()] = m
	}
	mount := record.ServerMount(g.GetSpec().GetTemplate())
	if g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED || mount != nil && !p.st.Servers.Has(mount.GetServerId()) {
		for _, m := range instances {
			p.removeInstance(m)
		}
		if v := g.GetSubvolume(); len(instances) == 0 && (v == nil || v.GetReleased()) {
			p.removeApp(g)
		}
		return
	}
	if g.GetSubvolume() != nil && p.dropBackupLeftovers(g) {
		return
	}
	if v := g.GetSubvolume(); v != nil && (v.GetPath() == "" || v.GetBackupJobId() != "") { // a file server needs its subvolume
		p.updateAppStatus(g, nil, v.GetProblem())
		return
	}
	if p.removeOtherKind(g, instances) {
		return
	}
	p.prepareInstances(g, instances)
	if g.GetSpec().GetJob() != nil {
		p.job(g, instances)
	} else if !p.waitsForDependencies(g, instances) && !p.yieldsVolumes(g, instances) {
		p.service(g, instances)
	}
}

// prepareInstances plans the steps that wait for no dependency. It grows the volumes of the desired instances,
// and removes the other instances if they are stopped, because a project's limits count only the desired ones.
// It updates the records in the map.
func (p *Planner) prepareInstances(g *argonv1.App, instances map[uint32]*argonv1.Machine) {
	surplus := maps.Clone(instances)
	for _, place := range apps.Slots(p.st, g) {
		if m := instances[place.Number]; m != nil {
			p.growVolumes(g, m)
			delete(surplus, place.Number)
		}
	}
	for _, number := range slices.Sorted(maps.Keys(surplus)) {
		if m := surplus[number]; !record.ToRun(m) {
			p.removeInstance(m)
			instances[number] = p.st.Machines.Get(m.GetMeta().GetId())
		}
	}
}

// removeOtherKind removes the instances that remain after an update has turned a job into a service or a
// service into a job. It reports whether there are any.
func (p *Planner) removeOtherKind(g *argonv1.App, instances map[uint32]*argonv1.Machine) (found bool) {
	for _, m := range instances {
		if isTask := m.GetInstanceOf().GetRun() > 0; isTask != (g.GetSpec().GetJob() != nil) {
			p.removeInstance(m)
			found = true
		}
	}
	return found
}

// service plans the next step for an app whose instances run continuously.
func (p *Planner) service(g *argonv1.App, instances map[uint32]*argonv1.Machine) {
	problem, current := "", []*argonv1.Machine(nil)
	denied := tenancy.CheckRequiredGrants(p.st, g)
	running := g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING
	for _, place := range apps.Slots(p.st, g) {
		m := instances[place.Number]
		delete(instances, place.Number)
		switch starts := running && !record.ToRun(m); {
		case m == nil:
			problem = cmp.Or(problem, p.attempt(place.Number, func() string { return p.createInstance(g, place) }))
		case m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED: // the instance is recreated once it is gone
		case starts && denied != nil:
			p.wait()
			problem = cmp.Or(problem, fmt.Sprintf("start instance %d: %v", place.Number, denied))
		case apps.LacksVolumes(m):
			problem = cmp.Or(problem, p.attempt(place.Number, func() string { return p.reclaimVolumes(g, m) }))
		case starts && m.GetInstanceOf().GetRevision() != g.GetRevision():
			// The instance starts once it has been replaced, because quotas and grants cover only the current spec.
			current = append(current, m)
		default:
			current = append(current, p.syncInstance(g, m))
		}
	}
	if what := apps.UpdateWaitsFor(p.st, g); what != "" {
		if apps.StartsFirst(g.GetSpec()) && slices.ContainsFunc(current, func(m *argonv1.Machine) bool { return !apps.Serving(m) }) {
			delete(instances, apps.SurgeNumber(g.GetSpec())) // The surge instance is substituting for a regular one.
		}
		p.removeSurplus(instances)
		p.recordWait(g, what)
		return
	}
	surge, watched := p.surge(g, current, instances[apps.SurgeNumber(g.GetSpec())]), current
	if surge.instance != nil {
		delete(instances, apps.SurgeNumber(g.GetSpec()))
		watched = append(slices.Clone(current), surge.instance)
	}
	p.removeSurplus(instances)
	if p.handleFailedUpdate(g, watched, problem) {
		return
	}
	p.updateAppStatus(g, current, cmp.Or(problem, surge.problem, p.update(g, current, surge.pending)))
}

// removeSurplus removes instances once their connections have drained.
func (p *Planner) removeSurplus(instances map[uint32]*argonv1.Machine) {
	for _, number := range slices.Sorted(maps.Keys(instances)) {
		if m := instances[number]; p.drainConnections(m) {
			p.removeInstance(m)
		}
	}
}

// waitsForDependencies reports whether an app must not start yet, and records the reason. An app has
// started once one of its instances is meant to run. A failover does not change that.
func (p *Planner) waitsForDependencies(g *argonv1.App, instances map[uint32]*argonv1.Machine) bool {
	started := func(m *argonv1.Machine) bool {
		return record.ToRun(m) || g.GetRun() > 0 && m.GetInstanceOf().GetRun() == g.GetRun()
	}
	if g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING || slices.ContainsFunc(values(instances), started) {
		return false
	}
	what := apps.WaitingFor(p.st, g)
	if what != "" {
		p.recordWait(g, what)
	}
	return what != ""
}

// yieldsVolumes stops an app while a job that it awaits needs one of its volumes, and reports whether
// that is the case. The app then waits for the job as it does before any start.
func (p *Planner) yieldsVolumes(g *argonv1.App, instances map[uint32]*argonv1.Machine) bool {
	jobs := apps.VolumeSharingJobs(p.st, g)
	if !slices.ContainsFunc(jobs, func(job *argonv1.App) bool {
		return job.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && job.GetRun() > 0 && job.GetRunEnded() == nil
	}) {
		return false
	}
	for _, m := range instances {
		if record.ToRun(m) {
			next := proto.CloneOf(m)
			next.Run.Desired = argonv1.DesiredState_DESIRED_STATE_STOPPED
			p.putMachine(m, next, "stops for a job that needs its volume")
		}
	}
	return true
}

func (p *Planner) recordWait(g *argonv1.App, what string) {
	what = fieldlimit.Truncate(what)
	if what != g.GetWaitingFor() {
		next := proto.CloneOf(g)
		next.WaitingFor, next.Problem, next.UpdatePaused = what, "", false
		p.putApp(g, next, argonv1.Severity_SEVERITY_INFO, "app-waiting", "waiting for "+what)
	}
}

// createInstance plans the creation of an instance record and its missing volumes. On failure it
// returns the reason, and a later plan retries.
func (p *Planner) createInstance(g *argonv1.App, place apps.Slot) (problem string) {
	name := apps.Name(g, place.Number)
	if other := catalog.NamedIn(&p.st.Machines, g.GetMeta().GetProject(), name); other != nil {
		p.wait()
		return fmt.Sprintf("instance name conflicts with %s %s; rename or remove it", record.Noun(other), name)
	}
	if err := tenancy.CheckInstanceQuota(p.st, g); err != nil {
		p.wait()
		return fmt.Sprintf("create instance %d: %v", place.Number, err)
	}
	m := &argonv1.Machine{
		Meta: &argonv1.Meta{Id: catalog.NewID(), Name: name, Project: g.GetMeta().GetProject()}, Kind: record.KindContainer,
		InstanceOf: &argonv1.InstanceOf{
			AppId: g.GetMeta().GetId(), App: g.GetMeta().GetName(), Number: place.Number, ServerId: place.ServerID,
		},
		Run:        &argonv1.MachineRun{Desired: g.GetDesired()},
		Assignment: &argonv1.Assignment{},
		Status:     &argonv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_PENDING, Since: timestamppb.New(p.now)},
	}
	if g.GetSpec().GetJob() != nil {
		m.InstanceOf.Run, m.InstanceOf.Attempts = g.GetRun(), 1
	}
	if g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		m.Status.State = argonv1.MachineState_MACHINE_STATE_STOPPED
	}
	if apps.StartsFirst(g.GetSpec()) && place.Number == apps.SurgeNumber(g.GetSpec()) {
		m.InstanceOf.Withdrawn = timestamppb.New(p.now) // until the instance is healthy
	}
	a, err := p.updateInstance(g, m)
	if err != nil {
		p.wait()
		return fmt.Sprintf("create instance %d: %v", place.Number, err)
	}
	a.Why = fmt.Sprintf("app %s: create instance %d", g.GetMeta().GetName(), place.Number)
	a.Create = append(a.Create, m)
	a.Put = append(a.Put, rulesAwaiting(p.st, m)...)
	p.ledger.PutMachine(m)
	p.act(a)
	return ""
}

// volumeFor builds the record of a volume for an app instance. An instance must run where its local
// volumes are, so the local volumes of different instances are spread across servers.
func (p *Planner) volumeFor(g *argonv1.App, want *argonv1.AppVolume, place apps.Slot) (*argonv1.Volume, error) {
	v := apps.NewVolume(p.st, want, place.Number)
	v.Meta.Id, v.Meta.Project, v.Meta.Created = catalog.NewID(), g.GetMeta().GetProject(), timestamppb.New(p.now)
	if g.GetSpec().GetTemplate().GetContainer().GetBus() { // The bus volume holds the messages of all apps.
		if record.External(v) {
			v.Store, v.StoreName = driver.Engine(driver.MirrorName)
		}
		storage := &argonv1.Storage{ServerLabels: map[string]string{record.RoleLabel: record.VoteRole}}
		proto.Merge(storage, v.GetStorage())
		v.Storage = storage
	}
	if store := catalog.Named(&p.st.Stores, v.GetStoreName()); record.External(v) && (store == nil || store.GetRemoving()) {
		return nil, fmt.Errorf("store %s does not exist", v.GetStoreName())
	}
	choose := func() ([]string, error) {
		replicas := placement.Replicas{Count: int(v.GetDesiredReplicas()), SizeBytes: v.GetSizeBytes(), Storage: v.GetStorage()}
		if want.GetLocal() {
			replicas.Never = p.excludedServers(g, place)
		}
		servers, err := p.ledger.PlaceReplicas(replicas)
		if len(servers) == 0 && want.GetLocal() && place.ServerID == "" { // sharing a server is better than having no volume
			replicas.Never = slices.DeleteFunc(replicas.Never, func(id string) bool { return apps.MatchesServer(p.st, g, p.st.Servers.Get(id)) })
			return p.ledger.PlaceReplicas(replicas)
		}
		return servers, err
	}
	if err := p.driverOf(v).Place(v, choose, p.now); err != nil {
		return nil, err
	}
	p.ledger.PutVolume(v)
	return v, nil
}

// excludedServers returns the servers that should not hold an instance's local volume: servers
// where the instance cannot run and servers used by other instances of the app.
func (p *Planner) excludedServers(g *argonv1.App, place apps.Slot) (ids []string) {
	has := map[string]bool{}
	for m := range p.st.InstancesOf(g.GetMeta().GetId()) {
		for _, id := range m.GetSpec().GetVolumeIds() {
			has[driver.Home(p.st.Volumes.Get(id))] = true
		}
		if delete(has, ""); len(has) == p.st.Servers.Len() {
			break
		}
	}
	for id, s := range p.st.Servers.All() {
		if has[id] && id != place.ServerID || place.ServerID != "" && place.ServerID != id || !apps.MatchesServer(p.st, g, s) {
			ids = append(ids, id)
		}
	}
	return ids
}

// syncInstance propagates the app's desired state, labels and next image to an instance, and ends
// a withdrawal that is no longer needed. It returns the resulting record.
func (p *Planner) syncInstance(g *argonv1.App, m *argonv1.Machine) *argonv1.Machine {
	next, why := proto.CloneOf(m), ""
	if next.Meta.Labels = g.GetMeta().GetLabels(); !maps.Equal(m.GetMeta().GetLabels(), next.GetMeta().GetLabels()) {
		why = "has new labels"
	}
	if m.GetRun().GetDesired() != g.GetDesired() {
		next.Run.Desired, next.Run.ForceStop = g.GetDesired(), false
		why = "has new desired state " + record.FormatEnum(g.GetDesired())
	}
	if image := p.nextImage(g, next); image != m.GetInstanceOf().GetNextImageId() {
		next.InstanceOf.NextImageId, why = image, cmp.Or(why, "has a different image to prepare")
	}
	if c := next.GetInstanceOf(); c.GetWithdrawn() != nil && (c.GetRevision() == g.GetRevision() && record.Healthy(m) || !p.othersServe(m)) {
		c.Withdrawn, why = nil, cmp.Or(why, "returns to load balancing")
	}
	if why == "" {
		return m
	}
	p.putMachine(m, next, why)
	return next
}

func (p *Planner) removeInstance(m *argonv1.Machine) {
	if m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
		return
	}
	next := proto.CloneOf(m)
	next.Run.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED
	p.putMachine(m, next, "is no longer needed")
}

// removeApp deletes an app's record. Its volumes remain, except for one with NFS recovery records only.
func (p *Planner) removeApp(g *argonv1.App) {
	var put []proto.Message
	if v := catalog.NamedIn(&p.st.Volumes, g.GetMeta().GetProject(), shares.RecoveryVolumeName(g.GetMeta().GetName())); v != nil && g.GetSubvolume() != nil {
		v = proto.CloneOf(v)
		v.Removing, put = true, append(put, v)
	}
	p.act(Action{
		Put: put,
		Why: fmt.Sprintf("app %s removed", g.GetMeta().GetName()), Delete: []proto.Message{g},
		Events: []*argonv1.Event{record.AppEvent(g, argonv1.Severity_SEVERITY_INFO, "app-removed", "removed")},
	})
}

// update performs a rolling update of the instances to the app's current revision, keeping enough
// of them available. While surgePending is set, it replaces only unhealthy instances. It returns the
// reason if the update cannot proceed.
func (p *Planner) update(g *argonv1.App, instances []*argonv1.Machine, surgePending bool) (problem string) {
	stale := slices.DeleteFunc(slices.Clone(instances), func(m *argonv1.Machine) bool { return m.GetInstanceOf().GetRevision() == g.GetRevision() })
	if len(stale) == 0 {
		return ""
	}
	if err := tenancy.CheckRequiredGrants(p.st, g); err != nil { // Do not drain an instance that has to stay.
		p.wait()
		return "replace instances: " + err.Error()
	}
	p.batch.failures = 0 // Instances that cannot be created must not slow down the update of the others.
	spare, onTrial := p.disruptionBudget(g, instances), p.isOnTrial(g)
	for _, m := range stale {
		if onTrial && isRecovering(m) && !p.isUnaffected(g, m) { // A failover must not spread a bad revision.
			continue
		}
		// Updating an unhealthy or unaffected instance costs no availability.
		if record.Healthy(m) && !p.isUnaffected(g, m) {
			if spare--; spare < 0 || surgePending || apps.AwaitsImage(m) {
				continue
			}
		}
		replace := func() string { return p.replaceInstance(g, m) }
		problem = cmp.Or(problem, p.attempt(m.GetInstanceOf().GetNumber(), replace))
	}
	return problem
}

// disruptionBudget returns how many more of an app's instances may be stopped now.
func (p *Planner) disruptionBudget(g *argonv1.App, instances []*argonv1.Machine) int {
	n := apps.MaxUnavailable(g, len(instances))
	for _, m := range instances {
		if g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && !p.onLostServer(m) && !p.isSettled(g, m) {
			n--
		}
	}
	return n
}

// replaceInstance updates an instance to the app's current revision.
func (p *Planner) replaceInstance(g *argonv1.App, m *argonv1.Machine) (problem string) {
	if hold := machines.HoldOf(p.st, m); hold.MayRun() && !p.onLostServer(m) { // a new spec could lift the hold
		p.wait()
		return fmt.Sprintf("instance %d cannot be replaced: %s", m.GetInstanceOf().GetNumber(), hold.Explain(p.st, m))
	}
	if !p.onLostServer(m) && p.waitsForPromises(m) { // the new revision may have other volumes
		return ""
	}
	if p.misplaced(g, m) && record.Running(m) {
		if why := p.unplaceableReason(m); why != "" {
			p.wait()
			return fmt.Sprintf("instance %d cannot move to a server with the required zone and labels: %s", m.GetInstanceOf().GetNumber(), why)
		}
	}
	restart := p.needsRestart(g, m)
	if restart && !p.drainConnections(m) {
		return ""
	}
	next := proto.CloneOf(m)
	a, err := p.updateInstance(g, next)
	if err != nil {
		p.wait()
		return fmt.Sprintf("replace instance %d: %v", m.GetInstanceOf().GetNumber(), err)
	}
	if !restart && apps.SameRuntime(m.GetSpec(), next.GetSpec()) { // for example, after a rollback
		p.putInstance(a, next, fmt.Sprintf("is unchanged in revision %d", g.GetRevision()))
		return ""
	}
	if !restart {
		message := fmt.Sprintf("is signaled to reload secrets for revision %d", g.GetRevision())
		p.putInstance(a, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-secrets-reloaded", message))
		return ""
	}
	if m.GetAssignment().GetServerId() != "" {
		next.Run.StartOn = m.GetAssignment().GetServerId()
		workload.RequestRestart(next.Assignment, p.now)
	}
	message := fmt.Sprintf("is replaced by revision %d", g.GetRevision())
	p.putInstance(a, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-replaced", message))
	return ""
}

// misplaced reports whether an instance is on a server that is outside the app's zone or lacks the
// labels or the architecture that the app requires.
func (p *Planner) misplaced(g *argonv1.App, m *argonv1.Machine) bool {
	server := p.st.Servers.Get(m.GetAssignment().GetServerId())
	return server != nil && !apps.MatchesServer(p.st, g, server)
}

// onLostServer reports whether an instance is bound to a server that has failed, so that the
// controller cannot act on the instance.
func (p *Planner) onLostServer(m *argonv1.Machine) bool {
	on := m.GetInstanceOf().GetServerId()
	return on != "" && p.appearsLost(on)
}

// isSettled reports whether an instance has been healthy for apps.MinHealthyTime. The new instances of an
// update are timed with the leader's clock. The leader does not observe all other instances, so a wrong
// clock on their servers can skip or double the wait.
func (p *Planner) isSettled(g *argonv1.App, m *argonv1.Machine) bool {
	if !record.Healthy(m) {
		return false
	}
	if g.GetUpdating() && m.GetInstanceOf().GetRevision() == g.GetRevision() {
		return p.statusOlderThan(m, apps.MinHealthyTime)
	}
	return p.due(m.GetStatus().GetSince(), apps.MinHealthyTime)
}

// updateAppStatus updates an app's status when its reported problem changes or its rolling update
// completes.
func (p *Planner) updateAppStatus(g *argonv1.App, instances []*argonv1.Machine, problem string) {
	problem = fieldlimit.Truncate(problem)
	next := proto.CloneOf(g)
	next.Problem, next.UpdatePaused, next.WaitingFor = problem, false, ""
	if g.GetUpdating() && problem == "" && p.updateComplete(g, instances) {
		endUpdate(next, instances)
	}
	if proto.Equal(g, next) {
		return
	}
	a := Action{Why: fmt.Sprintf("app %s: %s", g.GetMeta().GetName(), cmp.Or(problem, "desired state reached")), Put: []proto.Message{next}}
	switch {
	case problem != g.GetProblem() && problem != "":
		a.Events = []*argonv1.Event{record.AppEvent(g, argonv1.Severity_SEVERITY_WARNING, "app-incomplete", problem)}
	case g.GetUpdating() && !next.GetUpdating():
		a.Events = []*argonv1.Event{record.AppEvent(g, argonv1.Severity_SEVERITY_INFO, "app-updated", fmt.Sprintf("all instances are at revision %d", g.GetRevision()))}
	}
	p.act(a)
}
