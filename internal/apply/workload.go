package apply

import (
	"errors"
	"fmt"
	"regexp"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// This file holds what plans need to know about workloads beyond their schema: whether they run, and which volumes and
// instances they bring along. No other kind has such rules.

// checkCreation requires the fields that only the document of an existing workload may omit.
func checkCreation(d *Document) error {
	r := schema.Wrap(d.Request)
	app, m := r.GetApp().GetSpec().GetTemplate().GetContainer(), r.GetMachine().GetSpec()
	switch {
	case r.GetApp() != nil && app.GetImageId() == "" && !app.GetBus():
		return errors.New("spec.template.container.imageId is required")
	case m.GetContainer() != nil && m.GetContainer().GetImageId()+m.GetImage() == "" && len(m.GetVolumeIds()) == 0:
		return errors.New("spec.container.imageId is required")
	}
	return nil
}

// instanceSuffix matches the numeric suffix of an app instance's name.
var instanceSuffix = regexp.MustCompile(`-[0-9]+$`)

func (p *State) findImpliedVolumes() {
	for key, r := range p.resources {
		switch r := r.(type) {
		case *argonv1.Share:
			p.implied[r.GetStatus().GetVolume()] = true
		case *argonv1.Machine:
			for _, name := range r.GetStatus().GetVolumeNames() {
				mounted := appplan.IndexOfVolume(r.GetSpec().GetVolumes(), &argonv1.AppVolume{Name: name}) >= 0
				p.implied[name] = p.ownerOf(name) == key.Name && !mounted && !slices.Contains(r.GetSpec().GetVolumeIds(), name)
			}
		}
	}
}

// isRunning reports whether a resource is a workload that cannot be removed without force.
func (p *State) isRunning(key resource.Object) bool {
	switch r := p.resources[key].(type) {
	case *argonv1.Machine:
		return !r.GetSpec().GetStopped() || r.GetStatus().GetAssignedServerId() != ""
	case *argonv1.App:
		return r.GetStatus().GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && !hasFinished(r)
	}
	return false
}

func hasFinished(app *argonv1.App) bool {
	return app.GetStatus().GetRunEnded() != nil && app.GetSpec().GetJob().GetSchedule() == ""
}

// dependentsFirst returns the names of the resources of a kind. An app precedes the apps that it
// depends on, so that it can still reach them while it shuts down.
func (p *State) dependentsFirst(kind string) (names []string) {
	seen := map[string]bool{}
	var visit func(name string)
	visit = func(name string) {
		if seen[name] {
			return
		}
		seen[name] = true
		app, _ := p.resources[object(kind, name)].(*argonv1.App)
		for _, d := range app.GetSpec().GetDependsOn() {
			visit(d.GetApp())
		}
		names = append(names, name)
	}
	for _, name := range slices.Backward(p.namesOf(kind)) {
		visit(name)
	}
	slices.Reverse(names)
	return names
}

// ownerOf returns the name of the machine that owns a volume, or "" if there is none. Removing that
// machine also destroys the volume.
func (p *State) ownerOf(volume string) string {
	v, _ := p.resources[object(catalog.KindVolume, volume)].(*argonv1.Volume)
	return p.names[object(catalog.KindMachine, v.GetStatus().GetOwnerMachineId())]
}

func newUser(key resource.Object, request proto.Message) user {
	u := user{key: key, uses: map[resource.Object]bool{}}
	for _, r := range schema.References(request) {
		u.uses[object(r.Kind, r.Name)] = true
		if r.Kind == catalog.KindMachine { // it may be an instance of an app, or the file server of a share
			u.uses[object(catalog.KindShare, r.Name)] = true
			u.uses[object(catalog.KindApp, r.Name)] = true
			u.uses[object(catalog.KindApp, instanceSuffix.ReplaceAllString(r.Name, ""))] = true
		}
	}
	switch r := request.(type) {
	case *argonv1.Machine:
		u.mounts = r.GetSpec().GetVolumes()
		for _, name := range r.GetStatus().GetVolumeNames() {
			u.uses[object(catalog.KindVolume, name)] = true
		}
	case *argonv1.Share:
		u.mounts = []*argonv1.AppVolume{{Name: sharerecord.VolumeName(key.Name)}, {Name: sharerecord.RecoveryVolumeName(key.Name)}}
	case *argonv1.App:
		u.mounts = r.GetSpec().GetVolumes()
		u.uses[object(catalog.KindApp, r.GetSpec().GetTemplate().GetContainer().GetMessagingGroup())] = true
	}
	return u
}

// afterApplying returns an existing resource with the references that it has once a document is applied. A running
// machine keeps its disks, because the guest may not release them.
func afterApplying(have schema.Object, d *Document) schema.Object {
	r := proto.CloneOf(have)
	if m, ok := r.(*argonv1.Machine); ok && m.GetStatus() != nil && m.GetStatus().GetAssignedServerId() == "" {
		listed := func(name string) bool { return slices.Contains(m.GetSpec().GetVolumeIds(), name) }
		m.Status.VolumeNames = slices.DeleteFunc(m.Status.VolumeNames, listed)
	}
	d.Merge(r)
	return r
}

// remainingProblems warns of the resources that stay stopped or failed, although the files have no change for that.
func (p *State) remainingProblems(documents []*Document, steps []Step) (warnings []string) {
	changed := map[resource.Object]bool{}
	for _, s := range steps {
		changed[s.Object] = true
	}
	for _, d := range documents {
		have, exists := p.resources[d.Object]
		if !exists || d.directives.External {
			continue
		}
		r := schema.Wrap(have)
		_, given := d.present[schema.SpecPath].(map[string]any)["stopped"]
		if m := r.GetMachine().GetSpec(); !given && (m.GetStopped() && !m.GetTemplate() || r.GetApp().GetSpec().GetStopped()) {
			warnings = append(warnings, fmt.Sprintf("%s stays stopped: to start it, set spec.stopped to false", d))
		}
		if failed := schema.Condition(have, schema.Failed); failed.GetHolds() && !changed[d.Object] {
			warnings = append(warnings, fmt.Sprintf("%s: %s", d, failed.GetMessage()))
		}
	}
	return warnings
}

func isImageVolume(meta *argonv1.Meta) bool { return meta.GetLabels()[appplan.ImageVolumeLabel] != "" }
