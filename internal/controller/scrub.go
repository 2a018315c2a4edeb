package controller

import (
	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file schedules scrubs.

// scrub requests a scrub of a volume that is due for one. Volumes are scrubbed one at a time.
func (p *Planner) scrub(v *catalogv1.Volume) {
	if !p.scrubDue(v) {
		return
	}
	if p.scrubbing {
		p.scrubQueue.Insert(v.GetMeta().GetId())
		return
	}
	record.RequestScrub(v)
	p.scrubbing = true
}

// scrubDue reports whether a volume is due for a scrub. It also removes the volume from the scrub
// queue.
func (p *Planner) scrubDue(v *catalogv1.Volume) bool {
	store, settings := p.driverOf(v), p.st.Cluster.GetSettings()
	p.scrubQueue.Delete(v.GetMeta().GetId())
	if settings.GetScrubOff() || v.GetEpoch() == 0 || !store.Capabilities().Scrub || record.ScrubPending(v) || !scrubbable(store, p.st, v) {
		return false
	}
	last := v.GetScrub().GetFinishedAt()
	if last == nil {
		last = v.GetMeta().GetCreated()
	}
	return p.due(last, record.ScrubInterval(settings))
}

// scrubbable reports whether the volume could be attached, which a scrub requires.
func scrubbable(store driver.Driver, st *catalog.State, v *catalogv1.Volume) bool {
	return !v.GetRemoving() && store.Unavailable(st, v) == ""
}
