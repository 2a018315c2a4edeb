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
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/workload"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file keeps programs' copies: as many as there should be, and what their program is now.
// Where each runs is planned as for a machine (machine.go).

// app does what is next about a program's copies.
func (p *Planner) app(g *argonv1.App) {
	copies := map[uint32]*argonv1.Machine{}
	for m := range p.st.CopiesOf(g.GetMeta().GetId()) {
		copies[m.GetInstanceOf().GetNumber()] = m
	}
	if g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
		for _, m := range copies {
			p.removeCopy(m)
		}
		if len(copies) == 0 {
			p.removeApp(g)
		}
		return
	}
	for _, number := range slices.Sorted(maps.Keys(copies)) {
		p.growVolumes(g, copies[number])
	}
	if g.GetSpec().GetJob() != nil {
		p.job(g, copies)
		return
	}
	problem, current := "", []*argonv1.Machine(nil)
	for _, place := range apps.Places(p.st, g) {
		m := copies[place.Number]
		delete(copies, place.Number)
		switch {
		case m == nil:
			problem = cmp.Or(problem, p.makeCopy(g, place))
		case m.GetRun().GetDesired() != argonv1.DesiredState_DESIRED_STATE_REMOVED: // else it is made anew once it is gone
			current = append(current, p.wantCopy(g, m))
		}
	}
	for _, m := range copies {
		p.removeCopy(m)
	}
	if p.handleFailedUpdate(g, current, problem) {
		return
	}
	p.note(g, current, cmp.Or(problem, p.update(g, current)))
}

// makeCopy makes a copy's record, and the volumes that it is to have and that are not there. It
// returns why it can't; then it is tried again.
func (p *Planner) makeCopy(g *argonv1.App, place apps.Place) (problem string) {
	name := apps.Name(g, place.Number)
	if other := catalog.Named(&p.st.Machines, name); other != nil {
		return fmt.Sprintf("%s %s is in the way of its copy: rename or remove that", record.Noun(other), name)
	}
	m := &argonv1.Machine{
		Meta: &argonv1.Meta{Id: catalog.NewID(), Name: name}, Kind: record.KindContainer,
		InstanceOf: &argonv1.InstanceOf{AppId: g.GetMeta().GetId(), App: g.GetMeta().GetName(), Number: place.Number, ServerId: place.ServerID, Run: g.GetRun(), Attempts: min(g.GetRun(), 1)},
		Run:        &argonv1.MachineRun{Desired: g.GetDesired()},
		Assignment: &argonv1.Assignment{},
		Status:     &argonv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_PENDING, Since: timestamppb.New(p.now)},
	}
	if g.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		m.Status.State = argonv1.MachineState_MACHINE_STATE_STOPPED
	}
	a, err := p.updateCopy(g, m)
	if err != nil {
		p.wait()
		return fmt.Sprintf("copy %d can't be made: %v", place.Number, err)
	}
	a.Why = fmt.Sprintf("%s gets copy %d", g.GetMeta().GetName(), place.Number)
	a.Create = append(a.Create, m)
	p.ledger.PutMachine(m)
	p.act(a)
	return ""
}

// volumeFor makes the record of a volume of a copy. What is local to its server is spread, as the
// copies will have to run there.
func (p *Planner) volumeFor(g *argonv1.App, want *argonv1.AppVolume, place apps.Place) (*argonv1.Volume, error) {
	v := apps.NewVolume(want, place.Number)
	v.Meta.Id, v.Meta.Created = catalog.NewID(), timestamppb.New(p.now)
	if g.GetSpec().GetTemplate().GetContainer().GetBus() { // Its volume holds the messages of all programs.
		storage := &argonv1.Storage{ServerLabels: map[string]string{record.RoleLabel: record.VoteRole}}
		proto.Merge(storage, v.GetStorage())
		v.Storage = storage
	}
	replicas := placement.Replicas{Count: int(v.GetDesiredReplicas()), SizeBytes: v.GetSizeBytes(), Storage: v.GetStorage()}
	if want.GetLocal() {
		replicas.Never = p.notFor(g, place)
	}
	servers, err := p.ledger.PlaceReplicas(replicas)
	if len(servers) == 0 && want.GetLocal() && place.ServerID == "" { // rather two on one server than none
		replicas.Never = nil
		servers, err = p.ledger.PlaceReplicas(replicas)
	}
	if len(servers) == 0 {
		return nil, err
	}
	for _, id := range servers {
		v.Replicas = append(v.Replicas, &argonv1.Replica{
			Id: v.NextReplicaId, ServerId: id, State: argonv1.ReplicaState_REPLICA_STATE_CREATING, Since: timestamppb.New(p.now),
		})
		v.NextReplicaId++
	}
	p.ledger.PutVolume(v)
	return v, nil
}

// notFor are the servers that should not keep the local volume of a copy: where it can't run, or
// others of its program do.
func (p *Planner) notFor(g *argonv1.App, place apps.Place) (ids []string) {
	has := map[string]bool{}
	for m := range p.st.CopiesOf(g.GetMeta().GetId()) {
		for _, id := range m.GetSpec().GetVolumeIds() {
			has[driver.Home(p.st.Volumes.Get(id))] = true
		}
	}
	for id, s := range p.st.Servers.All() {
		if has[id] && id != place.ServerID || place.ServerID != "" && place.ServerID != id || !apps.Suits(g, s) {
			ids = append(ids, id)
		}
	}
	return ids
}

// wantCopy has a copy run, or stop, as its program does, with the same labels, and returns it as
// it is then.
func (p *Planner) wantCopy(g *argonv1.App, m *argonv1.Machine) *argonv1.Machine {
	next, why := proto.CloneOf(m), ""
	if next.Meta.Labels = g.GetMeta().GetLabels(); !maps.Equal(m.GetMeta().GetLabels(), next.GetMeta().GetLabels()) {
		why = "has other labels"
	}
	if m.GetRun().GetDesired() != g.GetDesired() {
		next.Run.Desired, next.Run.ForceStop = g.GetDesired(), false
		why = "is to be " + record.Word(g.GetDesired())
	}
	if why == "" {
		return m
	}
	p.putMachine(m, next, why)
	return next
}

func (p *Planner) removeCopy(m *argonv1.Machine) {
	if m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
		return
	}
	next := proto.CloneOf(m)
	next.Run.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED
	p.putMachine(m, next, "is not needed any more")
}

func (p *Planner) removeApp(g *argonv1.App) {
	p.act(Action{
		Why: fmt.Sprintf("program %s is removed", g.GetMeta().GetName()), Delete: []proto.Message{g},
		Events: []*argonv1.Event{record.AppEvent(g, argonv1.Severity_SEVERITY_INFO, "app-removed", "removed")},
	})
}

// update makes copies what their program is now: so many at a time that enough others do what the
// program is for. It returns why it can't.
func (p *Planner) update(g *argonv1.App, copies []*argonv1.Machine) (problem string) {
	stale := slices.DeleteFunc(slices.Clone(copies), func(m *argonv1.Machine) bool { return m.GetInstanceOf().GetRevision() == g.GetRevision() })
	if len(stale) == 0 {
		return ""
	}
	spare := p.spare(g, copies)
	for _, m := range stale {
		if record.Well(m) { // one that does not do what it should loses nothing by it
			if spare--; spare < 0 {
				continue
			}
		}
		problem = cmp.Or(problem, p.replaceCopy(g, m))
	}
	return problem
}

// spare is how many more of a program's copies may cease to run now.
func (p *Planner) spare(g *argonv1.App, copies []*argonv1.Machine) int {
	n := apps.Spare(g, len(copies))
	for _, m := range copies {
		if g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && !p.away(m) && !p.isSettled(m) {
			n--
		}
	}
	return n
}

// replaceCopy makes a copy what its program is now.
func (p *Planner) replaceCopy(g *argonv1.App, m *argonv1.Machine) (problem string) {
	misplaced := p.misplaced(g, m)
	if misplaced && record.Running(m) {
		if why := p.nowhere(m); why != "" {
			p.wait()
			return fmt.Sprintf("copy %d cannot move to a server with the required zone and labels: %s", m.GetInstanceOf().GetNumber(), why)
		}
	}
	next := proto.CloneOf(m)
	a, err := p.updateCopy(g, next)
	if err != nil {
		p.wait()
		return fmt.Sprintf("copy %d can't be replaced: %v", m.GetInstanceOf().GetNumber(), err)
	}
	mayKeepRunning := !misplaced && m.GetInstanceOf().GetRevision() >= g.GetRestart()
	if mayKeepRunning && apps.Same(m.GetSpec(), next.GetSpec()) { // such as when an update is given up
		p.putCopy(a, next, fmt.Sprintf("is what it was, as revision %d", g.GetRevision()))
		return ""
	}
	if mayKeepRunning && apps.Hears(m.GetSpec(), next.GetSpec()) {
		message := fmt.Sprintf("is told of the secrets of revision %d", g.GetRevision())
		p.putCopy(a, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-told", message))
		return ""
	}
	if m.GetAssignment().GetServerId() != "" {
		next.Run.StartOn = m.GetAssignment().GetServerId()
		workload.OrderRestart(next.Assignment, p.now)
	}
	message := fmt.Sprintf("is replaced by revision %d", g.GetRevision())
	p.putCopy(a, next, message, record.MachineEvent(m, argonv1.Severity_SEVERITY_INFO, "machine-replaced", message))
	return ""
}

// misplaced reports whether a copy is on a server that lacks its program's zone or labels.
func (p *Planner) misplaced(g *argonv1.App, m *argonv1.Machine) bool {
	server := p.st.Servers.Get(m.GetAssignment().GetServerId())
	return server != nil && !apps.Suits(g, server)
}

// away reports whether a copy is of a server that is lost: nobody can do anything about it.
func (p *Planner) away(m *argonv1.Machine) bool {
	on := m.GetInstanceOf().GetServerId()
	return on != "" && p.lost(on)
}

// isSettled reports whether a copy has been well for a while.
func (p *Planner) isSettled(m *argonv1.Machine) bool {
	if !record.Well(m) {
		return false
	}
	since := m.GetStatus().GetSince().AsTime().Add(apps.Settled)
	if p.now.Before(since) {
		p.at(since)
		return false
	}
	return true
}

// note writes down why a program is not as wanted, and that all its copies are what it is now, if
// that is new.
func (p *Planner) note(g *argonv1.App, copies []*argonv1.Machine, problem string) {
	next := proto.CloneOf(g)
	next.Problem, next.UpdatePaused = problem, false
	if g.GetUpdating() && problem == "" {
		next.Updating = slices.ContainsFunc(copies, func(m *argonv1.Machine) bool {
			return !p.away(m) && (m.GetInstanceOf().GetRevision() != g.GetRevision() || g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && !p.isSettled(m))
		})
	}
	if proto.Equal(g, next) {
		return
	}
	a := Action{Why: fmt.Sprintf("program %s: %s", g.GetMeta().GetName(), cmp.Or(problem, "it is as wanted")), Put: []proto.Message{next}}
	switch {
	case problem != g.GetProblem() && problem != "":
		a.Events = []*argonv1.Event{record.AppEvent(g, argonv1.Severity_SEVERITY_WARNING, "app-incomplete", problem)}
	case g.GetUpdating() && !next.GetUpdating():
		a.Events = []*argonv1.Event{record.AppEvent(g, argonv1.Severity_SEVERITY_INFO, "app-updated", fmt.Sprintf("all copies are of revision %d", g.GetRevision()))}
	}
	p.act(a)
}
