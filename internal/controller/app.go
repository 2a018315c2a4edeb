package controller

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file reconciles the number and revision of each app's instances. Instances are placed like
// machines (see machine.go).

// app plans the next step for an app's instances.
func (p *Planner) app(app *catalogv1.App) {
	defer p.beginBatch(app)()
	instances := map[uint32]*catalogv1.Machine{}
	for m := range p.st.InstancesOf(app.GetMeta().GetId()) {
		instances[m.GetInstanceOf().GetNumber()] = m
	}
	mount := record.ServerMount(app.GetSpec().GetTemplate())
	if app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED || mount != nil && !p.st.Servers.Has(mount.GetServerId()) {
		for _, m := range instances {
			p.removeInstance(m)
		}
		if v := app.GetSubvolume(); len(instances) == 0 && (v == nil || v.GetReleased()) {
			p.removeApp(app)
		}
		return
	}
	if app.GetSubvolume() != nil && p.dropBackupLeftovers(app) {
		return
	}
	if v := app.GetSubvolume(); v != nil && (v.GetPath() == "" || v.GetBackupJobId() != "") { // a file server needs its subvolume
		p.updateAppStatus(app, nil, v.GetProblem())
		return
	}
	if p.removeOtherKind(app, instances) {
		return
	}
	p.prepareInstances(app, instances)
	if app.GetSpec().GetJob() != nil {
		p.job(app, instances)
	} else if !p.waitsForDependencies(app, instances) && !p.yieldsVolumes(app, instances) {
		p.service(app, instances)
	}
}

// prepareInstances plans the steps that wait for no dependency. It grows the volumes of the desired instances,
// and removes the other instances if they are stopped, because a project's limits count only the desired ones.
// It updates the records in the map.
func (p *Planner) prepareInstances(app *catalogv1.App, instances map[uint32]*catalogv1.Machine) {
	surplus := maps.Clone(instances)
	for _, place := range appplan.Slots(p.st, app) {
		if m := instances[place.Number]; m != nil {
			p.growVolumes(app, m)
			delete(surplus, place.Number)
		}
	}
	for _, number := range slices.Sorted(maps.Keys(surplus)) {
		if m := surplus[number]; !record.ToRun(m) && !isEndedSurge(app, m) {
			p.removeInstance(m)
			instances[number] = p.st.Machines.Get(m.GetMeta().GetId())
		}
	}
}

// removeOtherKind removes the instances that remain after an update has turned a job into a service or a
// service into a job. It reports whether there are any.
func (p *Planner) removeOtherKind(app *catalogv1.App, instances map[uint32]*catalogv1.Machine) (found bool) {
	for _, m := range instances {
		if isTask := m.GetInstanceOf().GetRun() > 0; isTask != (app.GetSpec().GetJob() != nil) {
			p.removeInstance(m)
			found = true
		}
	}
	return found
}

// service plans the next step for an app whose instances run continuously.
func (p *Planner) service(app *catalogv1.App, instances map[uint32]*catalogv1.Machine) {
	problem, current := "", []*catalogv1.Machine(nil)
	denied := tenancy.CheckRequiredGrants(p.st, app)
	running := app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING
	for _, place := range appplan.Slots(p.st, app) {
		m := instances[place.Number]
		delete(instances, place.Number)
		switch starts := running && !record.ToRun(m); {
		case m == nil:
			problem = cmp.Or(problem, p.attempt(place.Number, func() string { return p.createInstance(app, place) }))
		case record.ToRemove(m): // the instance is recreated once it is gone
		case starts && denied != nil:
			p.wait()
			problem = cmp.Or(problem, fmt.Sprintf("start instance %d: %v", place.Number, denied))
		case appplan.LacksVolumes(m):
			problem = cmp.Or(problem, p.attempt(place.Number, func() string { return p.reclaimVolumes(app, m) }))
		case starts && m.GetInstanceOf().GetRevision() != app.GetRevision():
			// The instance starts once it has been replaced, because quotas and grants cover only the current spec.
			current = append(current, m)
		default:
			current = append(current, p.syncInstance(app, m))
		}
	}
	if what := appplan.UpdateWaitsFor(p.st, app); what != "" {
		if appplan.StartsFirst(app.GetSpec()) &&
			slices.ContainsFunc(current, func(m *catalogv1.Machine) bool { return !appplan.Serving(m) }) {
			delete(instances, appplan.SurgeNumber(app.GetSpec())) // The surge instance is substituting for a regular one.
		}
		p.removeSurplus(instances)
		p.recordWait(app, what)
		return
	}
	surge, watched := p.surge(app, current, instances[appplan.SurgeNumber(app.GetSpec())]), current
	if surge.instance != nil {
		delete(instances, appplan.SurgeNumber(app.GetSpec()))
		watched = append(slices.Clone(current), surge.instance)
	}
	p.removeSurplus(instances)
	if p.handleFailedUpdate(app, watched, problem) {
		return
	}
	p.updateAppStatus(app, current, cmp.Or(problem, surge.problem, p.update(app, current, surge.pending)))
}

// removeSurplus removes instances once their connections have drained.
func (p *Planner) removeSurplus(instances map[uint32]*catalogv1.Machine) {
	for _, number := range slices.Sorted(maps.Keys(instances)) {
		if m := instances[number]; p.drainConnections(m) {
			p.removeInstance(m)
		}
	}
}

// waitsForDependencies reports whether an app must not start yet, and records the reason. An app has
// started once one of its instances is meant to run. A failover does not change that.
func (p *Planner) waitsForDependencies(app *catalogv1.App, instances map[uint32]*catalogv1.Machine) bool {
	started := func(m *catalogv1.Machine) bool {
		return record.ToRun(m) || app.GetRun() > 0 && m.GetInstanceOf().GetRun() == app.GetRun()
	}
	if app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING || slices.ContainsFunc(slices.Collect(maps.Values(instances)), started) {
		return false
	}
	what := appplan.WaitingFor(p.st, app)
	if what != "" {
		p.recordWait(app, what)
	}
	return what != ""
}

// yieldsVolumes stops an app while a job that it awaits needs one of its volumes, and reports whether
// that is the case. The app then waits for the job as it does before any start.
func (p *Planner) yieldsVolumes(app *catalogv1.App, instances map[uint32]*catalogv1.Machine) bool {
	jobs := appplan.VolumeSharingJobs(p.st, app)
	if !slices.ContainsFunc(jobs, func(job *catalogv1.App) bool {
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

func (p *Planner) recordWait(app *catalogv1.App, what string) {
	what = fieldlimit.Truncate(what)
	if what != app.GetWaitingFor() {
		next := proto.CloneOf(app)
		next.WaitingFor, next.Problem, next.UpdatePaused = what, "", false
		p.putApp(app, next, argonv1.Severity_SEVERITY_INFO, "app-waiting", "waiting for "+what)
	}
}

// createInstance plans the creation of an instance record and its missing volumes. On failure it
// returns the reason, and a later plan retries.
func (p *Planner) createInstance(app *catalogv1.App, place appplan.Slot) (problem string) {
	name := appplan.Name(app, place.Number)
	if other := catalog.NamedIn(&p.st.Machines, app.GetMeta().GetProject(), name); other != nil {
		p.wait()
		return fmt.Sprintf("instance name conflicts with %s %s; rename or remove it", record.Noun(other), name)
	}
	if err := tenancy.CheckInstanceQuota(p.st, app); err != nil {
		p.wait()
		return fmt.Sprintf("create instance %d: %v", place.Number, err)
	}
	m := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: catalog.NewID(), Name: name, Project: app.GetMeta().GetProject()}, Kind: record.KindContainer,
		InstanceOf: &argonv1.InstanceOf{
			AppId: app.GetMeta().GetId(), App: app.GetMeta().GetName(), Number: place.Number, ServerId: place.ServerID,
		},
		Run:        &catalogv1.MachineRun{Desired: app.GetDesired()},
		Assignment: &catalogv1.Assignment{},
		Status:     &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_PENDING, Since: timestamppb.New(p.now)},
	}
	if app.GetSpec().GetJob() != nil {
		m.InstanceOf.Run, m.InstanceOf.Attempts = app.GetRun(), 1
	}
	if app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		m.Status.State = argonv1.MachineState_MACHINE_STATE_STOPPED
	}
	if appplan.StartsFirst(app.GetSpec()) && place.Number == appplan.SurgeNumber(app.GetSpec()) {
		m.InstanceOf.Withdrawn = timestamppb.New(p.now) // until the instance is healthy
	}
	a, err := p.updateInstance(app, m)
	if err != nil {
		p.wait()
		return fmt.Sprintf("create instance %d: %v", place.Number, err)
	}
	a.Why = fmt.Sprintf("app %s: create instance %d", app.GetMeta().GetName(), place.Number)
	a.Create = append(a.Create, m)
	a.Put = append(a.Put, rulesAwaiting(p.st, m)...)
	p.ledger.PutMachine(m)
	p.act(a)
	return ""
}

// volumeFor builds the record of a volume for an app instance. An instance must run where its local
// volumes are, so the local volumes of different instances are spread across servers.
func (p *Planner) volumeFor(app *catalogv1.App, want *argonv1.AppVolume, place appplan.Slot) (*catalogv1.Volume, error) {
	v := appplan.NewVolume(p.st.InProjectOf(app), want, place.Number)
	v.Meta.Id, v.Meta.Project, v.Meta.Created = catalog.NewID(), app.GetMeta().GetProject(), timestamppb.New(p.now)
	if labels := appplan.ImageVolumeLabels(app); appplan.IsImageVolume(want) && len(labels) <= resource.MaxLabels {
		v.Meta.Labels = labels
		delete(labels, tenancy.LabelMessages) // Any editor can label an app.
	}
	if app.GetSpec().GetTemplate().GetContainer().GetBus() { // The bus volume holds the messages of all apps.
		tenancy.MarkMessages(v)
		if record.External(v) {
			v.Store, v.StoreName = driver.Engine(driver.MirrorName)
		}
		storage := &argonv1.Storage{ServerLabels: map[string]string{record.RoleLabel: record.VoteRole}}
		proto.Merge(storage, v.GetStorage())
		v.Storage = storage
	}
	switch store := catalog.Named(&p.st.Stores, v.GetStoreName()); {
	case !record.External(v):
	case store == nil || store.GetRemoving():
		return nil, fmt.Errorf("store %s does not exist", v.GetStoreName())
	case v.GetStorage().GetEncrypted() && !driver.StoreEncrypted(store):
		return nil, fmt.Errorf("store %s is not encrypted", v.GetStoreName())
	}
	choose := func() ([]string, error) {
		replicas := placement.Replicas{Count: int(v.GetDesiredReplicas()), SizeBytes: v.GetSizeBytes(), Storage: v.GetStorage()}
		if want.GetLocal() {
			replicas.Never, replicas.OnlyMain = p.excludedServers(app, place), true
		}
		servers, err := p.ledger.PlaceReplicas(replicas)
		if len(servers) == 0 && want.GetLocal() && place.ServerID == "" { // sharing a server is better than having no volume
			replicas.Never = slices.DeleteFunc(replicas.Never, func(id string) bool {
				return appplan.MatchesServer(p.st, app, p.st.Servers.Get(id))
			})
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
func (p *Planner) excludedServers(app *catalogv1.App, place appplan.Slot) (ids []string) {
	has := map[string]bool{}
	for m := range p.st.InstancesOf(app.GetMeta().GetId()) {
		for _, id := range m.GetSpec().GetVolumeIds() {
			has[driver.Home(p.st.Volumes.Get(id))] = true
		}
		if delete(has, ""); len(has) == p.st.Servers.Len() {
			break
		}
	}
	for id, s := range p.st.Servers.All() {
		if has[id] && id != place.ServerID || place.ServerID != "" && place.ServerID != id || !appplan.MatchesServer(p.st, app, s) {
			ids = append(ids, id)
		}
	}
	return ids
}

// syncInstance propagates the app's desired state, labels and next image to an instance, and ends
// a withdrawal that is no longer needed. It returns the resulting record.
func (p *Planner) syncInstance(app *catalogv1.App, m *catalogv1.Machine) *catalogv1.Machine {
	next, why := proto.CloneOf(m), ""
	if next.Meta.Labels = app.GetMeta().GetLabels(); !maps.Equal(m.GetMeta().GetLabels(), next.GetMeta().GetLabels()) {
		why = "has new labels"
	}
	switch ended, _ := appplan.HasEnded(m); {
	case ended && app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING:
	case ended || m.GetRun().GetDesired() != app.GetDesired():
		next.Run.Desired, next.Run.ForceStop, next.InstanceOf.Result = app.GetDesired(), false, nil
		why = "has new desired state " + record.FormatEnum(app.GetDesired())
	}
	if image := p.nextImage(app, next); image != m.GetInstanceOf().GetNextImageId() {
		next.InstanceOf.NextImageId, why = image, cmp.Or(why, "has a different image to prepare")
	}
	c := next.GetInstanceOf()
	current := c.GetRevision() == app.GetRevision() && record.Healthy(m)
	if c.GetWithdrawn() != nil && (current && !p.willLeave(m) || !p.othersServe(m)) {
		c.Withdrawn, why = nil, cmp.Or(why, "returns to load balancing")
	}
	if why == "" {
		return m
	}
	p.putMachine(m, next, why)
	return next
}

func (p *Planner) removeInstance(m *catalogv1.Machine) {
	if record.ToRemove(m) {
		return
	}
	next := proto.CloneOf(m)
	next.Run.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED
	p.putMachine(m, next, "is no longer needed")
}

// removeApp deletes an app's record. Its volumes remain, except for one with NFS recovery records only.
func (p *Planner) removeApp(app *catalogv1.App) {
	var put []proto.Message
	v := catalog.NamedIn(&p.st.Volumes, app.GetMeta().GetProject(), sharerecord.RecoveryVolumeName(app.GetMeta().GetName()))
	if v != nil && app.GetSubvolume() != nil {
		v = proto.CloneOf(v)
		v.Removing, put = true, append(put, v)
	}
	p.act(Action{
		Put: put,
		Why: fmt.Sprintf("app %s removed", app.GetMeta().GetName()), Delete: []proto.Message{app},
		Events: []*argonv1.Event{record.AppEvent(app, argonv1.Severity_SEVERITY_INFO, "app-removed", "removed")},
	})
}

// update performs a rolling update of the instances to the app's current revision, keeping enough
// of them available. While surgePending is set, it replaces only unhealthy instances. It returns the
// reason if the update cannot proceed.
func (p *Planner) update(app *catalogv1.App, instances []*catalogv1.Machine, surgePending bool) (problem string) {
	stale := slices.DeleteFunc(slices.Clone(instances), func(m *catalogv1.Machine) bool {
		return m.GetInstanceOf().GetRevision() == app.GetRevision()
	})
	if len(stale) == 0 {
		return ""
	}
	if err := tenancy.CheckRequiredGrants(p.st, app); err != nil { // Do not drain an instance that has to stay.
		p.wait()
		return "replace instances: " + err.Error()
	}
	p.batch.failures = 0 // Instances that cannot be created must not slow down the update of the others.
	spare, onTrial := p.disruptionBudget(app, instances), p.isOnTrial(app)
	for _, m := range stale {
		if onTrial && isRecovering(m) && !p.isUnaffected(app, m) { // A failover must not spread a bad revision.
			continue
		}
		// Updating an unhealthy or unaffected instance costs no availability.
		if record.Healthy(m) && !p.isUnaffected(app, m) {
			if spare--; spare < 0 || surgePending || appplan.AwaitsImage(m) {
				continue
			}
		}
		replace := func() string { return p.replaceInstance(app, m) }
		problem = cmp.Or(problem, p.attempt(m.GetInstanceOf().GetNumber(), replace))
	}
	return problem
}

// disruptionBudget returns how many more of an app's instances may be stopped now.
func (p *Planner) disruptionBudget(app *catalogv1.App, instances []*catalogv1.Machine) int {
	n := appplan.MaxUnavailable(app, len(instances))
	for _, m := range instances {
		if app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && !p.onLostServer(m) && !p.isSettled(app, m) {
			n--
		}
	}
	return n
}

// replaceInstance updates an instance to the app's current revision.
func (p *Planner) replaceInstance(app *catalogv1.App, m *catalogv1.Machine) (problem string) {
	if hold := workload.HoldOf(p.st, m); hold.MayRun() && !p.onLostServer(m) { // a new spec could lift the hold
		p.wait()
		return fmt.Sprintf("instance %d cannot be replaced: %s", m.GetInstanceOf().GetNumber(), hold.Explain(p.st, m))
	}
	if !p.onLostServer(m) && p.waitsForPromises(m) { // the new revision may have other volumes
		return ""
	}
	if p.misplaced(app, m) && record.Running(m) {
		if why := p.unplaceableReason(m); why != "" {
			p.wait()
			return fmt.Sprintf("instance %d cannot move to a server with the required zone and labels: %s",
				m.GetInstanceOf().GetNumber(), why)
		}
	}
	restart := p.needsRestart(app, m)
	if restart && !p.drainConnections(m) {
		return ""
	}
	next := proto.CloneOf(m)
	a, err := p.updateInstance(app, next)
	if err != nil {
		p.wait()
		return fmt.Sprintf("replace instance %d: %v", m.GetInstanceOf().GetNumber(), err)
	}
	if !restart && appplan.SameRuntime(m.GetSpec(), next.GetSpec()) { // for example, after a rollback
		p.putInstance(a, next, fmt.Sprintf("is unchanged in revision %d", app.GetRevision()))
		return ""
	}
	if !restart {
		message := fmt.Sprintf("is signaled to reload secrets for revision %d", app.GetRevision())
		p.putInstance(a, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-secrets-reloaded", message))
		return ""
	}
	if m.GetAssignment().GetServerId() != "" {
		next.Run.StartOn = m.GetAssignment().GetServerId()
		workload.RequestRestart(next.Assignment, p.now)
	}
	message := fmt.Sprintf("is replaced by revision %d", app.GetRevision())
	p.putInstance(a, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-replaced", message))
	return ""
}

// misplaced reports whether an instance is on a server that is outside the app's zone or lacks the
// labels or the architecture that the app requires.
func (p *Planner) misplaced(app *catalogv1.App, m *catalogv1.Machine) bool {
	server := p.st.Servers.Get(m.GetAssignment().GetServerId())
	return server != nil && !appplan.MatchesServer(p.st, app, server)
}

// onLostServer reports whether an instance is bound to a server that has failed, so that the
// controller cannot act on the instance.
func (p *Planner) onLostServer(m *catalogv1.Machine) bool {
	on := m.GetInstanceOf().GetServerId()
	return on != "" && p.appearsLost(on)
}

// isSettled reports whether an instance has been healthy for appplan.MinHealthyTime. The new instances of an
// update are timed with the leader's clock. The leader does not observe all other instances, so a wrong
// clock on their servers can skip or double the wait.
func (p *Planner) isSettled(app *catalogv1.App, m *catalogv1.Machine) bool {
	if _, succeeded := appplan.HasEnded(m); !record.Healthy(m) {
		return succeeded
	}
	if app.GetUpdating() && m.GetInstanceOf().GetRevision() == app.GetRevision() {
		return p.statusOlderThan(m, appplan.MinHealthyTime)
	}
	return p.due(m.GetStatus().GetSince(), appplan.MinHealthyTime)
}

// updateAppStatus updates an app's status when its reported problem changes or its rolling update
// completes.
func (p *Planner) updateAppStatus(app *catalogv1.App, instances []*catalogv1.Machine, problem string) {
	problem = fieldlimit.Truncate(problem)
	next := proto.CloneOf(app)
	next.Problem, next.UpdatePaused, next.WaitingFor = problem, false, ""
	if app.GetUpdating() && problem == "" && p.updateComplete(app, instances) {
		endUpdate(next, instances)
	}
	if proto.Equal(app, next) {
		return
	}
	a := Action{
		Why: fmt.Sprintf("app %s: %s", app.GetMeta().GetName(), cmp.Or(problem, "desired state reached")),
		Put: []proto.Message{next},
	}
	switch {
	case problem != app.GetProblem() && problem != "":
		a.Events = []*argonv1.Event{record.AppEvent(app, argonv1.Severity_SEVERITY_WARNING, "app-incomplete", problem)}
	case app.GetUpdating() && !next.GetUpdating():
		a.Events = []*argonv1.Event{
			record.AppEvent(app, argonv1.Severity_SEVERITY_INFO, "app-updated",
				fmt.Sprintf("all instances are at revision %d", app.GetRevision())),
		}
	}
	p.act(a)
}
