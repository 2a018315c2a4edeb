package controller

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file creates and grows the volumes of app instances.

// provisionVolumes returns an action that creates an instance's missing volumes. The caller must
// add the instance's record to the action.
//
// The instance may also start to use volumes that already exist. The action rewrites their records,
// so that it fails if one of those volumes is concurrently removed or attached.
func (p *Planner) provisionVolumes(app *catalogv1.App, m *catalogv1.Machine) (Action, error) {
	var a Action
	place := appplan.Slot{Number: m.GetInstanceOf().GetNumber(), ServerID: m.GetInstanceOf().GetServerId()}
	for _, want := range appplan.DistinctVolumes(app.GetSpec().GetVolumes()) {
		name := appplan.VolumeName(want, place.Number)
		if old := catalog.NamedIn(&p.st.Volumes, app.GetMeta().GetProject(), name); old != nil {
			if uses(m, old) {
				continue
			}
			if err := tenancy.CheckMount(p.st, app, old); err != nil {
				p.discardVolumes(a)
				return Action{}, err
			}
			a.Put = append(a.Put, proto.CloneOf(old))
			continue
		}
		if home := p.localHome(app, place.Number); home != "" {
			place.ServerID = home
		}
		v, err := p.volumeFor(app, want, place)
		if err != nil {
			p.discardVolumes(a)
			return Action{}, fmt.Errorf("create volume %s: %w", name, err)
		}
		a.Create = append(a.Create, v)
		if store := catalog.Named(&p.st.Stores, v.GetStoreName()); store != nil {
			a.Touch = append(a.Touch, store)
		}
	}
	return a, nil
}

func uses(m *catalogv1.Machine, v *catalogv1.Volume) bool {
	return slices.Contains(m.GetSpec().GetVolumeIds(), v.GetMeta().GetId())
}

// discardVolumes is called for an action that will not be applied. It releases the capacity that
// the planner had reserved for the action's new volumes.
func (p *Planner) discardVolumes(a Action) {
	for _, created := range a.Create {
		if v, ok := created.(*catalogv1.Volume); ok {
			p.ledger.DeleteVolume(v)
		}
	}
}

// localHome returns the server that holds an instance's local volumes, or "" if the instance has
// none yet. All of them must be on one server, or the instance could not run anywhere.
func (p *Planner) localHome(app *catalogv1.App, number uint32) string {
	for _, v := range app.GetSpec().GetVolumes() {
		if home := driver.Home(catalog.NamedIn(&p.st.Volumes, app.GetMeta().GetProject(), appplan.VolumeName(v, number))); home != "" {
			return home
		}
	}
	return ""
}

// updateInstance sets the spec of instance m to the app's current spec. It returns the action that
// provides the instance's volumes. That action must be committed in the same transaction as m.
func (p *Planner) updateInstance(app *catalogv1.App, m *catalogv1.Machine) (Action, error) {
	p.batch.updates++
	if err := tenancy.CheckRequiredGrants(p.st, app); err != nil {
		return Action{}, err
	}
	a, err := p.provisionVolumes(app, m)
	if err != nil {
		return Action{}, err
	}
	if err := appplan.ApplySpec(p.st, app, m); err != nil {
		p.discardVolumes(a)
		return Action{}, err
	}
	for _, former := range appplan.ReleaseVolumes(p.st, m) {
		p.ledger.PutMachine(former)
		a.Put = append(a.Put, former)
	}
	return a, nil
}

// reclaimVolumes returns to a stopped instance the volumes that a job has used. If the job still
// needs them and thereby keeps the app from starting, reclaimVolumes returns the reason.
func (p *Planner) reclaimVolumes(app *catalogv1.App, m *catalogv1.Machine) (problem string) {
	next := proto.CloneOf(m)
	a, err := p.updateInstance(app, next)
	if err == nil {
		p.putInstance(a, next, "has its volumes back")
		return ""
	}
	p.wait()
	if app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
		return ""
	}
	return fmt.Sprintf("start instance %d: %v", m.GetInstanceOf().GetNumber(), err)
}

// putInstance plans an update of the instance's record m. The caller passes the Action that
// updateInstance returned, which holds the changes to the instance's volumes. putInstance adds m to
// that Action, so that the instance and its volumes are committed in one transaction.
func (p *Planner) putInstance(a Action, m *catalogv1.Machine, what string, events ...*argonv1.Event) {
	a.replaced = p.st.Machines.Get(m.GetMeta().GetId())
	p.ledger.PutMachine(m)
	a.Why = fmt.Sprintf("%s %s %s", record.Noun(m), m.GetMeta().GetName(), what)
	a.Put, a.Events = append(a.Put, m), events
	p.act(a)
}

// growVolumes requests the growth of each of an instance's volumes that is smaller than the app's
// spec requires.
func (p *Planner) growVolumes(app *catalogv1.App, m *catalogv1.Machine) {
	for _, want := range appplan.DistinctVolumes(app.GetSpec().GetVolumes()) {
		size := want.GetSizeBytes()
		v := catalog.NamedIn(&p.st.Volumes, app.GetMeta().GetProject(), appplan.VolumeName(want, m.GetInstanceOf().GetNumber()))
		if v == nil || !uses(m, v) || v.GetRemoving() || max(v.GetSizeBytes(), v.GetDesiredSizeBytes()) >= size {
			continue
		}
		if v.GetMove() != nil {
			p.wait()
			continue
		}
		next := proto.CloneOf(v)
		next.DesiredSizeBytes = size
		p.ledger.PutVolume(next)
		p.act(Action{Why: fmt.Sprintf("grow volume %s to %s", v.GetMeta().GetName(), humanize.IBytes(size)), Put: []proto.Message{next}})
	}
}
