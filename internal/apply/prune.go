package apply

import (
	"context"
	"fmt"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// removalScope selects the resources that a request removes.
type removalScope struct {
	selector map[string]string
	// delete removes the resources that the documents define. Without it, they are kept.
	delete bool
	// keepData keeps volumes and shares, including the disks of removed machines.
	keepData bool
}

// Prune removes one resource. It first checks that the resource still matches the label selector
// and is still unused, because the cluster may have changed since the removal was planned.
func (c Service) Prune(ctx context.Context, req *argonv1.PruneRequest) (*argonv1.PruneResponse, error) {
	scope := removalScope{selector: req.GetSelector(), delete: req.GetDelete(), keepData: req.GetKeepData()}
	if len(scope.selector) == 0 && !scope.delete {
		return nil, resource.Invalidf("pruning requires a label selector")
	}
	desired, now, err := c.load(ctx, req.GetFiles(), scope)
	if err != nil {
		return nil, err
	}
	p, target := newPruner(now, desired, scope), object(req.GetKind(), req.GetName())
	if !p.matches(target) || p.reasonToKeep(target) != "" {
		return nil, resource.Errorf(resource.ReasonConflict,
			"cannot prune %s: it does not match the selector, is defined in the applied files, or is in use", target)
	}
	removal := p.removal(target)
	if err := p.check(removal); err != nil {
		return nil, err
	}
	if req.GetRevision() == 0 { // the labels must not change between the check and the removal
		req.Revision = removal.GetRevision()
	}
	if target.Kind == catalog.KindVolume {
		if err := c.awaitVolumeRelease(ctx, target.Name); err != nil {
			return nil, err
		}
	}
	kind := schema.Kind(kindNamed(target.Kind).resource)
	_, err = mutate(ctx, c, c.Resources.DeleteResource, &argonv1.DeleteResourceRequest{
		Kind: kind.GetName(), Name: target.Name, Revision: req.GetRevision(), Force: req.GetForce(),
		AcceptedLosses: req.GetAcceptedLosses(),
		KeepVolumes:    req.GetKeepData() && slices.Contains(kind.GetDeleteOptions(), "keep_volumes"),
	})
	return &argonv1.PruneResponse{}, err
}

// planPrune returns the resources to remove within a scope. A resource is listed before those
// that it depends on. planPrune also returns a warning for each resource that is in the scope
// but is kept.
func (p *State) planPrune(desired []*Document, scope removalScope) (removals []*argonv1.PruneStep, warnings []string, err error) {
	if len(scope.selector) == 0 && !scope.delete {
		return nil, nil, nil
	}
	pruner := newPruner(p, desired, scope)
	for _, k := range slices.Backward(kinds) {
		for _, name := range p.dependentsFirst(k.name()) {
			key := object(k.name(), name)
			if !pruner.matches(key) {
				continue
			}
			if reason := pruner.reasonToKeep(key); reason != "" {
				if scope.delete && p.isRunning(key) && pruner.exemption(key) == "" {
					return nil, nil, resource.Errorf(resource.ReasonInUse, "cannot delete %s, because %s", key, reason)
				}
				warnings = append(warnings, fmt.Sprintf("%s is kept, because %s", key, reason))
				continue
			}
			r := pruner.removal(key)
			if err := pruner.check(r); err != nil {
				return nil, nil, err
			}
			removals = append(removals, r)
		}
	}
	return removals, warnings, nil
}

// pruner decides for one resource at a time whether it may be pruned.
type pruner struct {
	removalScope
	state *State
	// declared holds the resources that a document keeps, and deleted those that a document removes.
	declared, deleted map[resource.Object]bool
	// users lists everything that can depend on a resource and so prevent its removal. The YAML
	// documents come first, followed by the existing resources.
	users []user
}

// newPruner returns a pruner. It resolves the references in the documents to names.
func newPruner(state *State, desired []*Document, scope removalScope) pruner {
	p := pruner{state: state, removalScope: scope, declared: map[resource.Object]bool{}, deleted: map[resource.Object]bool{}}
	for _, d := range desired {
		irreplaceable := d.Kind == catalog.KindSecret && d.secretValue() == nil
		if scope.delete && !d.directives.External && !(irreplaceable && scope.keepData) {
			p.deleted[d.Object] = true
			continue
		}
		schema.RewriteReferences(d.Request, state.nameOf)
		p.declared[d.Object] = true
		p.users = append(p.users, newUser(d.Object, d.Request))
		if have, exists := state.resources[d.Object]; exists {
			p.users = append(p.users, newUser(d.Object, afterApplying(have, d)))
		}
	}
	for _, k := range kinds {
		for _, name := range state.namesOf(k.name()) {
			key := object(k.name(), name)
			if !p.declared[key] {
				p.users = append(p.users, newUser(key, state.resources[key]))
			}
		}
	}
	return p
}

// matches reports whether a resource is a candidate for pruning. The resource must exist, must have
// the selector's labels or be deleted by a document, and must not be kept by a document. A volume that belongs to a
// machine never matches, because it is removed only together with the machine.
func (p pruner) matches(key resource.Object) bool {
	meta := p.state.meta[key]
	if meta == nil || p.declared[key] || key.Kind == catalog.KindVolume && p.state.ownerOf(key.Name) != "" {
		return false
	}
	if isImageVolume(meta) && !p.delete { // No document ever defines it.
		return false
	}
	inScope := p.state.project == "" || !kindNamed(key.Kind).clusterWide()
	return p.deleted[key] || inScope && len(p.selector) > 0 && resource.HasLabels(meta.GetLabels(), p.selector)
}

// inheritedLabel checks whether a cloned resource matches the selector through a label that it
// inherited from its source. It returns that label's key, or "" if there is no such label. Such an
// object is not pruned, because no user has labeled it.
func (p pruner) inheritedLabel(key resource.Object) string {
	for _, label := range p.state.meta[key].GetInheritedLabels() {
		if _, selected := p.selector[label]; selected {
			return label
		}
	}
	return ""
}

// reasonToKeep returns the reason why a resource must not be pruned even though it matches the
// label selector, or "" if there is none.
func (p pruner) reasonToKeep(key resource.Object) string {
	if reason := p.exemption(key); reason != "" {
		return reason
	}
	if u, ok := p.remainingUser(key, map[resource.Object]bool{}); ok {
		return fmt.Sprintf("%s depends on it", u)
	}
	return ""
}

// exemption is like reasonToKeep, but ignores the resource's dependents.
func (p pruner) exemption(key resource.Object) string {
	switch label := p.inheritedLabel(key); {
	case label != "":
		return fmt.Sprintf("it inherited the label %s when it was cloned", label)
	case p.keepData && kindNamed(key.Kind).GetHoldsData():
		return "it holds data"
	case p.state.meta[key].GetLabels()[ComposeBindLabel] != "" && !p.deleted[key]:
		return "it replaces a bind mount, and must be removed individually"
	case p.state.usedElsewhere[key]:
		return "another project uses it"
	case kindNamed(key.Kind).GetNeverPruned():
		return fmt.Sprintf("a %s must be removed individually", key.Kind)
	}
	return ""
}

// remainingUser looks for a document or resource that depends on the resource identified by key. It
// ignores dependents that are being pruned themselves. The "visited" map holds the resources that
// the search has already reached, because dependencies can form cycles.
func (p pruner) remainingUser(key resource.Object, visited map[resource.Object]bool) (_ resource.Object, ok bool) {
	visited[key] = true
	removal := p.removal(key)
	for _, u := range p.users {
		if visited[u.key] || !u.needs(removal) {
			continue
		}
		if !p.matches(u.key) || p.exemption(u.key) != "" {
			return u.key, true
		}
		if _, ok := p.remainingUser(u.key, visited); ok {
			return u.key, true
		}
	}
	return resource.Object{}, false
}

// check returns an error if a removal would destroy a volume that a document defines, or a resource
// that has deletion protection.
func (p pruner) check(r *argonv1.PruneStep) error {
	destroyed := []resource.Object{keyOf(r.GetResource())}
	for _, v := range r.GetVolumes() {
		if p.declared[object(catalog.KindVolume, v)] {
			return resource.Errorf(resource.ReasonInUse,
				"pruning %s would destroy volume %s, which is in a document that is being applied", destroyed[0], v)
		}
		destroyed = append(destroyed, object(catalog.KindVolume, v))
	}
	// Check deletion protection now. The remove operations check it too, but by then other
	// resources would already have been removed.
	for _, key := range destroyed {
		if err := resource.CheckUnprotected(key.Kind, p.state.meta[key]); err != nil {
			return err
		}
	}
	return nil
}

func (p pruner) removal(key resource.Object) *argonv1.PruneStep {
	r := &argonv1.PruneStep{
		Resource: &argonv1.ResourceRef{Kind: key.Kind, Name: key.Name}, Revision: p.state.meta[key].GetRevision(),
		Running: p.state.isRunning(key),
	}
	if m, ok := p.state.resources[key].(*argonv1.Machine); ok && !p.keepData {
		r.Volumes = slices.DeleteFunc(slices.Clone(m.GetStatus().GetVolumeNames()), func(v string) bool {
			return p.state.ownerOf(v) != key.Name
		})
	}
	return r
}

// user is a document or an existing resource, together with the resources that it depends on.
type user struct {
	key resource.Object
	// uses holds the resources that the document or resource refers to.
	uses map[resource.Object]bool
	// mounts holds the volume mounts, whose names may contain an instance placeholder.
	mounts []*argonv1.AppVolume
}

// needs reports whether the document or resource u depends on anything that removal r would
// destroy.
func (u user) needs(r *argonv1.PruneStep) bool {
	usesVolume := func(name string) bool {
		return u.uses[object(catalog.KindVolume, name)] ||
			slices.ContainsFunc(u.mounts, func(v *argonv1.AppVolume) bool { return appplan.MatchesVolume(v, name) })
	}
	if r.GetResource().GetKind() == catalog.KindVolume {
		return usesVolume(r.GetResource().GetName())
	}
	return u.uses[keyOf(r.GetResource())] || slices.ContainsFunc(r.GetVolumes(), usesVolume)
}
