package apply

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/host/bytesize"
)

// Prune removes one resource, after checking that a new plan would still remove it.
func (c Service) Prune(ctx context.Context, req *argonv1.PruneRequest) (*argonv1.PruneResponse, error) {
	if len(req.GetSelector()) == 0 {
		return nil, ops.Invalidf("pruning requires a label selector")
	}
	if err := checkPrunable(req.GetFiles(), req.GetSelector()); err != nil {
		return nil, err
	}
	desired, now, err := c.load(ctx, req.GetFiles())
	if err != nil {
		return nil, err
	}
	if _, err := now.Plan(desired); err != nil {
		return nil, ops.Invalidf("%w", err)
	}
	removals, _, err := now.planPrune(desired, req.GetSelector())
	if err != nil {
		return nil, err
	}
	target := ops.Resource{Kind: req.GetKind(), Name: req.GetName()}
	i := slices.IndexFunc(removals, func(r *argonv1.PruneStep) bool { return keyOf(r.GetResource()) == target.String() })
	if i < 0 {
		return nil, ops.Errorf(ops.ReasonConflict, "cannot prune %s: it does not match the selector, is defined in the applied files, or is in use", target)
	}
	if req.GetRevision() == 0 { // the labels must not change between the check and the removal
		req.Revision = removals[i].GetRevision()
	}
	if err := kindNamed(req.GetKind()).remove(ctx, c, req); err != nil {
		return nil, err
	}
	return &argonv1.PruneResponse{}, nil
}

// checkPrunable refuses to prune if a file has no documents. A failed template or download usually
// leaves an empty file, and pruning would remove every resource that the file defined.
func checkPrunable(files []*argonv1.ManifestFile, selector map[string]string) error {
	if len(selector) == 0 {
		return nil
	}
	for _, f := range files {
		if list, err := Read(f.GetName(), f.GetContent(), bytesize.Parse); err == nil && len(list) == 0 {
			return ops.Invalidf("prune: %s has no documents; delete the file if you want its resources removed", f.GetName())
		}
	}
	return nil
}

// planPrune returns the removals for a selector, dependents first, and a warning for each matching
// resource that is kept because it is in use. An empty selector removes nothing. It must be called
// after Plan, which resolves the documents' references.
func (p *State) planPrune(desired []*Document, selector map[string]string) (removals []*argonv1.PruneStep, warnings []string, err error) {
	if len(selector) == 0 {
		return nil, nil, nil
	}
	declared := map[string]bool{}
	var users []user
	for _, d := range desired {
		declared[d.String()] = true
		users = append(users, newUser(d.String(), d.Request))
	}
	removed := map[string]bool{}
	for _, k := range slices.Backward(kinds) {
		for _, name := range p.namesOf(k.name) {
			key := k.name + " " + name
			withMachine := k.name == "volume" && p.ownerOf(name) != ""
			if k.remove != nil && !declared[key] && !withMachine && ops.HasLabels(labelsOf(p.resources[key]), selector) {
				removed[key] = true
				removals = append(removals, p.removal(k.name, name))
			}
		}
	}
	for _, key := range slices.Sorted(maps.Keys(p.resources)) {
		users = append(users, newUser(key, p.resources[key]))
	}
	// A resource that is kept also keeps its own dependencies, so repeat until nothing changes.
	for before := -1; before != len(removals); {
		before = len(removals)
		removals = slices.DeleteFunc(removals, func(r *argonv1.PruneStep) bool {
			key := keyOf(r.GetResource())
			i := slices.IndexFunc(users, func(u user) bool { return !removed[u.key] && u.needs(r) })
			if i >= 0 {
				delete(removed, key)
				warnings = append(warnings, fmt.Sprintf("%s is not pruned, because %s depends on it", key, users[i].key))
			}
			return i >= 0
		})
	}
	for _, r := range removals {
		if i := slices.IndexFunc(r.GetVolumes(), func(v string) bool { return declared["volume "+v] }); i >= 0 {
			return nil, nil, ops.Errorf(ops.ReasonInUse, "pruning %s would destroy volume %s, which is in a document that is being applied", keyOf(r.GetResource()), r.GetVolumes()[i])
		}
		if err := p.checkUnprotected(r); err != nil {
			return nil, nil, err
		}
	}
	return removals, warnings, nil
}

// ownerOf returns the name of the machine whose removal destroys a volume, or "".
func (p *State) ownerOf(volume string) string {
	return p.names["machine "+p.volumes[volume].GetOwnerMachineId()]
}

func (p *State) removal(kind, name string) *argonv1.PruneStep {
	key := kind + " " + name
	r := &argonv1.PruneStep{Resource: &argonv1.ResourceRef{Kind: kind, Name: name}, Revision: p.revisions[key], Running: p.running[key]}
	if m, ok := p.resources[key].(*argonv1.CreateMachineRequest); ok {
		r.Volumes = slices.DeleteFunc(slices.Clone(m.GetSpec().GetVolumeIds()), func(v string) bool { return p.ownerOf(v) != name })
	}
	return r
}

// checkUnprotected fails if a removal would destroy a resource with deletion protection. The remove
// operations check this too, but only after earlier removals have happened.
func (p *State) checkUnprotected(r *argonv1.PruneStep) error {
	all := []*argonv1.ResourceRef{r.GetResource()}
	for _, v := range r.GetVolumes() {
		all = append(all, &argonv1.ResourceRef{Kind: "volume", Name: v})
	}
	for _, one := range all {
		m, ok := p.resources[keyOf(one)].(interface{ GetDeletionProtection() bool })
		if err := ops.CheckUnprotected(one.GetKind(), &argonv1.Meta{Name: one.GetName(), DeletionProtection: ok && m.GetDeletionProtection()}); err != nil {
			return err
		}
	}
	return nil
}

// user is a document or an existing resource, together with the resources that it depends on.
type user struct {
	key string
	// uses holds the keys of the resources that the document or resource refers to.
	uses map[string]bool
	// mounts match the names of the volumes that the document or resource mounts.
	mounts []*regexp.Regexp
}

func newUser(key string, request proto.Message) user {
	u := user{key: key, uses: map[string]bool{}}
	for _, r := range References(request) {
		u.uses[r.Kind+" "+r.Name] = true
		if r.Kind == "machine" { // it may be an instance of an app
			u.uses["app "+r.Name], u.uses["app "+instanceSuffix.ReplaceAllString(r.Name, "")] = true, true
		}
	}
	var volumes []*argonv1.AppVolume
	switch r := request.(type) {
	case *argonv1.CreateMachineRequest:
		volumes = r.GetVolumes()
	case *argonv1.CreateAppRequest:
		volumes = r.GetSpec().GetVolumes()
		u.uses["app "+r.GetSpec().GetTemplate().GetContainer().GetMessagingGroup()] = true
	}
	for _, v := range volumes {
		pattern := strings.ReplaceAll(regexp.QuoteMeta(v.GetName()), regexp.QuoteMeta("{instance}"), "[0-9]+")
		if re, err := regexp.Compile("^" + pattern + "$"); err == nil { // an invalid name matches no volume
			u.mounts = append(u.mounts, re)
		}
	}
	return u
}

// needs reports whether u depends on anything that a removal destroys.
func (u user) needs(r *argonv1.PruneStep) bool {
	usesVolume := func(name string) bool {
		return u.uses["volume "+name] || slices.ContainsFunc(u.mounts, func(re *regexp.Regexp) bool { return re.MatchString(name) })
	}
	if r.GetResource().GetKind() == "volume" {
		return usesVolume(r.GetResource().GetName())
	}
	return u.uses[keyOf(r.GetResource())] || slices.ContainsFunc(r.GetVolumes(), usesVolume)
}

func removeVolume(ctx context.Context, c Service, r *argonv1.PruneRequest) error {
	_, err := mutate(ctx, c, c.Volumes.RemoveVolume, &argonv1.RemoveVolumeRequest{Name: r.GetName(), Revision: r.GetRevision(), AcceptedLosses: r.GetAcceptedLosses()})
	return err
}

func removeMachine(ctx context.Context, c Service, r *argonv1.PruneRequest) error {
	_, err := mutate(ctx, c, c.Machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: r.GetName(), Revision: r.GetRevision(), Force: r.GetForce(), AcceptedLosses: r.GetAcceptedLosses()})
	return err
}

func removeApp(ctx context.Context, c Service, r *argonv1.PruneRequest) error {
	_, err := mutate(ctx, c, c.Apps.RemoveApp, &argonv1.RemoveAppRequest{Name: r.GetName(), Revision: r.GetRevision(), Force: r.GetForce(), AcceptedLosses: r.GetAcceptedLosses()})
	return err
}
