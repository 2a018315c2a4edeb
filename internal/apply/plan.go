package apply

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
)

// Step creates or updates one resource.
type Step struct {
	*Document
	// changes is empty if the step creates the resource.
	changes []Change
	// desired is the resource with the document's fields.
	desired  schema.Object
	revision int64
	// needsPull is set if an app's image must first be pulled from its registry.
	needsPull bool
	// volumesBefore are an app's volumes before the change.
	volumesBefore []*argonv1.AppVolume
	// interim is the app revision that handOver has created, or 0.
	interim uint32
	// conflict is the error for which dryRun has postponed the step, or nil.
	conflict error
	// warnings are those of the step's dry run.
	warnings []string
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

// under reports whether a field path is parent itself, or lies inside parent.
func under(path, parent string) bool { return path == parent || strings.HasPrefix(path, parent+".") }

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
		schema.RewriteReferences(d.Request, p.nameOf)
		switch {
		case p.resources[d.Object] != nil:
			if s := p.planUpdate(d, &found); len(s.changes) > 0 {
				steps = append(steps, s)
			}
		case d.isIdleComposeService(): // The app is created, and its image is pulled, when the service gets a replica.
		default:
			if err := checkCreation(d); err != nil {
				found.add(fmt.Errorf("%s: %s: %w", d.Where, d, err))
			}
			steps = append(steps, Step{Document: d, desired: d.Request})
		}
	}
	return steps, found.err()
}

// planUpdate returns the step for an existing resource, which has no changes if the resource matches the document.
func (p *State) planUpdate(d *Document, found *problems) Step {
	have, k := p.resources[d.Object], kindNamed(d.Kind)
	s := Step{
		Document: d, desired: proto.CloneOf(have), changes: d.Changes(have), revision: have.GetMeta().GetRevision(),
		volumesBefore: schema.Wrap(have).GetApp().GetSpec().GetVolumes(),
	}
	d.Merge(s.desired)
	if len(s.changes) > 0 && p.complete != nil {
		// The kind's own rules know which values mean the same. The dry run reports their errors.
		if after, err := p.complete(s.update()); err == nil {
			s.changes = k.effectiveChanges(s.changes, have, after)
		}
	}
	for _, c := range s.changes {
		switch {
		case k.declares(c.Path, schema.IsImmutable), c.Path == "spec.singleton" && c.To == "true":
			found.add(fmt.Errorf("%s: %s exists, and apply cannot change its %s from %s to %s", d.Where, d, c.Field, c.From, c.To))
		case k.declares(c.Path, schema.NeedsStop) && p.isRunning(d.Object):
			found.add(fmt.Errorf("%s: %s is running: stop it before you change its %s", d.Where, d, c.Field))
		}
	}
	s.changes = append(s.changes, p.composeStateChanges(d)...)
	return s
}

// checkReferences returns an error for each resource that a document refers to, but that neither
// exists in the cluster nor is defined by another document.
func (p *State) checkReferences(d *Document, desired []*Document) error {
	var found problems
	var had []schema.Reference // These may have outlived their targets.
	if have, ok := p.resources[d.Object]; ok {
		had = schema.References(have)
	}
	for _, r := range schema.References(d.Request) {
		known, target := slices.Contains(had, r), targetOf(r)
		r.Kind, r.Name = target.Kind, target.Name
		has := func(kind, name string) bool {
			return slices.ContainsFunc(desired, func(d *Document) bool { return d.Kind == kind && d.Name == name })
		}
		switch {
		case known, p.unread[r.Kind]:
		case kindNamed(d.Kind).clusterWide() && catalog.OwnedByProjects(r.Kind): // it may be in another project
		case p.names[target] != "", has(r.Kind, r.Name), r.Kind == catalog.KindNetwork && r.Name == "":
		case r.Kind == catalog.KindMachine &&
			(has(catalog.KindShare, r.Name) || has(catalog.KindApp, r.Name) ||
				has(catalog.KindApp, instanceSuffix.ReplaceAllString(r.Name, ""))):
		case r.Kind == appImage && r.Name != "": // it may be in a registry, or in a file that the client imports
		case d.Kind == catalog.KindMachine && r.Kind == catalog.KindImage && fetch.IsRemote(r.Name): // it will be downloaded
		case r.Kind == appImage, r.Kind == catalog.KindImage && image.IsLocalFile(r.Name):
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

// effectiveChanges corrects changes by the resource that they would produce, which has defaults and canonical values.
func (k kind) effectiveChanges(changes []Change, have, after schema.Object) (effective []Change) {
	for _, c := range changes {
		switch f, v := schema.At(after, c.Mask); {
		case k.declares(c.Path, schema.IsSecret): // The resources lack the value.
		case sameAt(have, after, c.Mask):
			continue
		case f != nil && f.Message() == nil:
			c.To = show(f, v, schema.HasAt(after, c.Mask))
		}
		effective = append(effective, c)
	}
	return effective
}
