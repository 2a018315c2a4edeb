package apply

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/reference"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Step creates or updates one resource.
type Step struct {
	*Document
	// changes is empty if the step creates the resource.
	changes []Change
	// removeLabels holds the keys of the labels to remove.
	removeLabels []string
	// desired is the create request that describes the resource's desired state.
	desired  proto.Message
	revision int64
	// implicitDisks names the first disks of a machine, which its document describes outside spec.volumeIds.
	implicitDisks []string
	// resizes holds the requests that grow a machine's volumes.
	resizes []*argonv1.ResizeVolumeRequest
	// needsPull is set if an app's image must first be pulled from its registry.
	needsPull bool
	// volumesBefore are an app's volumes before the change.
	volumesBefore []*argonv1.AppVolume
	// interim is the app revision that handOver has created, or 0.
	interim uint32
}

func (s Step) String() string {
	if len(s.changes) == 0 {
		return fmt.Sprintf("%s: create", s.Document)
	}
	var all []string
	for _, c := range s.changes {
		all = append(all, c.String())
	}
	return fmt.Sprintf("%s: change %s", s.Document, strings.Join(all, ", "))
}

func under(field string, fields []string) bool {
	return slices.ContainsFunc(fields, func(f string) bool { return field == f || strings.HasPrefix(field, f+".") })
}

// Plan returns the necessary steps in execution order. The error lists the problems.
func (p *State) Plan(desired []*Document) ([]Step, error) { return p.plan(desired, desired) }

// plan is like Plan, but returns steps only for the documents in "selected". Those documents may
// refer to any document in "desired", which is the full list.
func (p *State) plan(selected, desired []*Document) (steps []Step, err error) {
	var found problems
	for _, d := range selected {
		if found.full() {
			break
		}
		if failed := p.checkDocument(d); failed != nil {
			found.add(fmt.Errorf("%s: %s: %w", d.Where, d, failed))
		}
		if d.directives.External {
			continue
		}
		found.add(p.checkReferences(d, desired))
		reference.Rename(d.Request, p.nameOf)
		have := p.resources[d.Object]
		if g, ok := d.Request.(*argonv1.CreateAppRequest); ok && have == nil &&
			g.GetSpec().GetTemplate().GetContainer().GetImageId() == "" &&
			!g.GetSpec().GetTemplate().GetContainer().GetBus() {
			found.add(fmt.Errorf("%s: %s: spec.template.container.imageId is required", d.Where, d))
		}
		if m, ok := d.Request.(*argonv1.CreateMachineRequest); ok && have == nil && m.GetSpec().GetContainer() != nil &&
			m.GetSpec().GetContainer().GetImageId() == "" {
			found.add(fmt.Errorf("%s: %s: spec.container.imageId is required", d.Where, d))
		}
		if g, ok := d.Request.(*argonv1.CreateAppRequest); ok && have == nil && startsWithoutInstances(d, g.GetSpec()) {
			if d.isComposeService() { // The app is created when the service gets a replica.
				continue
			}
			found.add(fmt.Errorf("%s: %s: spec.instances: a new app needs at least one instance", d.Where, d))
		}
		if have == nil {
			steps = append(steps, Step{Document: d, desired: d.Request})
			continue
		}
		have = proto.Clone(have)
		s := Step{Document: d, desired: have, revision: p.meta[d.Object].GetRevision()}
		switch have := have.(type) {
		case *argonv1.CreateMachineRequest:
			s.implicitDisks, s.resizes = p.alignMachine(have, d.Request.(*argonv1.CreateMachineRequest))
		case *argonv1.CreateVolumeRequest:
			p.alignVolume(have, d.Request.(*argonv1.CreateVolumeRequest))
		case *argonv1.CreateAppRequest:
			s.volumesBefore = proto.CloneOf(have.GetSpec()).GetVolumes()
		}
		var changes []Change
		for _, c := range d.Changes(have) {
			switch {
			case under(c.Path, kindNamed(d.Kind).createOnly):
			case !kindNamed(d.Kind).canChange(c.Path), c.Path == "spec.singleton" && c.To == "true":
				found.add(fmt.Errorf("%s: %s exists, and apply cannot change its %s from %s to %s", d.Where, d, c.Field, c.From, c.To))
			case kindNamed(d.Kind).declares(c.Path, schema.NeedsStop) && p.running[d.Object]:
				found.add(fmt.Errorf("%s: %s is running: stop it before you change its %s", d.Where, d, c.Field))
			default:
				changes = append(changes, c)
			}
		}
		changes = append(changes, p.composeStateChanges(d)...)
		if len(changes) > 0 {
			unlabel := maps.Clone(labelsOf(have))
			d.Merge(have)
			for k := range labelsOf(have) {
				delete(unlabel, k)
			}
			s.changes, s.removeLabels = changes, slices.Collect(maps.Keys(unlabel))
			steps = append(steps, s)
		}
	}
	return steps, found.err()
}

// startsWithoutInstances reports whether an app's document explicitly asks for zero instances. This
// needs special handling because CreateApp replaces zero with the default of one.
func startsWithoutInstances(d *Document, s *argonv1.AppSpec) bool {
	if s.GetInstances() > 0 || s.GetEverywhere() || s.GetJob() != nil {
		return false
	}
	created := &argonv1.CreateAppRequest{Spec: &argonv1.AppSpec{Instances: 1}}
	return slices.ContainsFunc(d.Changes(created), func(c Change) bool { return c.Path == "spec.instances" })
}

// labelsOf returns the labels in a create request or a resource.
func labelsOf(m proto.Message) map[string]string {
	if r, ok := m.(schema.Object); ok {
		return r.GetMeta().GetLabels()
	}
	if l, ok := m.(interface{ GetLabels() map[string]string }); ok {
		return l.GetLabels()
	}
	return nil
}

// instanceSuffix matches the numeric suffix of an app instance's name.
var instanceSuffix = regexp.MustCompile(`-[0-9]+$`)

// checkReferences returns an error for each resource that a document refers to, but that neither
// exists in the cluster nor is defined by another document.
func (p *State) checkReferences(d *Document, desired []*Document) error {
	var found problems
	var had []reference.Reference // These may have outlived their targets.
	if have, ok := p.resources[d.Object].(schema.Object); ok {
		had = reference.All(have)
	}
	for _, r := range reference.All(d.Request) {
		r.Name = fetch.Redact(r.Name)
		has := func(kind, name string) bool {
			return slices.ContainsFunc(desired, func(d *Document) bool { return d.Kind == kind && d.Name == name })
		}
		switch {
		case slices.Contains(had, r), p.unread[r.Kind]:
		case kindNamed(d.Kind).clusterWide() && catalog.OwnedByProjects(r.Kind): // it may be in another project
		case p.names[object(r.Kind, r.Name)] != "", has(r.Kind, r.Name), r.Kind == catalog.KindNetwork && r.Name == "":
		case r.Kind == catalog.KindMachine &&
			(has(kindShare, r.Name) || has(catalog.KindApp, r.Name) ||
				has(catalog.KindApp, instanceSuffix.ReplaceAllString(r.Name, ""))):
		case r.Kind == "app image" && r.Name != "": // it may be in a registry, or in a file that the client imports
		case d.Kind == catalog.KindMachine && r.Kind == catalog.KindImage && strings.Contains(r.Name, "://"): // it will be downloaded
		case r.Kind == "app image", r.Kind == catalog.KindImage && image.IsLocalFile(r.Name):
			found.add(fmt.Errorf("%s: %s: %s: %q is a file: import it first, and use the image's name", d.Where, d, r.Field, r.Name))
		case r.Kind == catalog.KindSecret:
			found.add(resource.WithRemedies(fmt.Errorf("%s: %s: %s: secret %q not found", d.Where, d, r.Field, r.Name),
				resource.Remedy(resource.ActionCreate, catalog.KindSecret, r.Name)))
		default:
			found.add(fmt.Errorf("%s: %s: %s: %s %q not found in the cluster or the files", d.Where, d, r.Field, r.Kind, r.Name))
		}
	}
	return found.err()
}

// alignVolume prepares an existing volume for the comparison with a document. A volume that is moving
// counts as being in its target store. A document that names no store leaves the store and any move alone.
func (p *State) alignVolume(have, want *argonv1.CreateVolumeRequest) {
	v, store := p.volumes[have.GetName()], want.GetStorage().GetStore()
	have.Replicas, have.Storage = p.replicasOf(have.GetName(), want.GetReplicas()), driver.Constraints(have.GetStorage())
	if v.GetMove() != nil {
		have.Replicas = v.GetDesiredReplicas()
	}
	if store == "" {
		return
	}
	have.Storage = cmp.Or(have.GetStorage(), &argonv1.Storage{})
	have.Storage.Store = cmp.Or(v.GetMove().GetStore(), driver.StoreName(v))
	if _, recordName := driver.Engine(store); recordName != "" {
		have.Replicas = 0
	}
}
