package apply

import (
	"cmp"
	"context"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file reads the cluster's current resources for comparison with documents.

// object returns the key of a resource in State.
func object(kind, name string) resource.Object { return resource.Object{Kind: kind, Name: name} }

// State is a snapshot of the cluster's resources.
type State struct {
	// project is the key of the selected project.
	project   string
	resources map[resource.Object]schema.Object
	// complete is standard.Service.Complete for this state. It may be nil.
	complete func(*argonv1.UpdateResourceRequest) (schema.Object, error)
	// meta holds the metadata of each resource's record.
	meta map[resource.Object]*argonv1.Meta
	// names maps a kind and an ID or alias to the resource's name, for every resource that a
	// document may refer to.
	names map[resource.Object]string
	// implied holds the names of the volumes that the document of a machine or a share creates.
	implied map[string]bool
	// exact holds the keys of names that are not aliases.
	exact map[resource.Object]bool
	// usedElsewhere holds the resources that another project uses.
	usedElsewhere map[resource.Object]bool
	// unread holds the kinds that the caller may not apply, whose resources are missing.
	unread map[string]bool
}

func newState() *State {
	return &State{
		resources:     map[resource.Object]schema.Object{},
		meta:          map[resource.Object]*argonv1.Meta{},
		names:         map[resource.Object]string{},
		exact:         map[resource.Object]bool{},
		implied:       map[string]bool{},
		usedElsewhere: map[resource.Object]bool{},
		unread:        map[string]bool{},
	}
}

func (p *State) add(kind string, r schema.Object) {
	meta := r.GetMeta()
	key := object(kind, meta.GetName())
	p.resources[key], p.meta[key] = r, meta
	p.refer(kind, meta, meta.GetName())
}

// refer records that documents may refer to a resource by its ID or by any of the given aliases. An alias,
// such as an image's source, never hides the name or the ID of another resource.
func (p *State) refer(kind string, meta *argonv1.Meta, words ...string) {
	for _, word := range append(words, meta.GetId()) {
		key, exact := object(kind, word), word == meta.GetName() || word == meta.GetId()
		if exact || !p.exact[key] {
			p.names[key], p.exact[key] = meta.GetName(), exact
		}
	}
}

// ReadState reads the resources of the call's project and, for a cluster admin, the cluster-wide
// resources.
func ReadState(ctx context.Context, c Service) (*State, error) {
	p := newState()
	p.project = resource.ProjectFrom(ctx)
	p.names[object(catalog.KindNetwork, "user")] = "user"
	admin := resource.IsClusterAdmin(ctx, c.Env.CachedState(ctx))
	for _, k := range kinds {
		if !admin && k.clusterWide() {
			p.unread[k.name()] = true
		} else if err := p.read(ctx, c, k); err != nil {
			return nil, err
		}
	}
	st := c.Env.CachedState(ctx)
	p.complete = func(req *argonv1.UpdateResourceRequest) (schema.Object, error) {
		return c.Resources.Complete(ctx, st, req)
	}
	p.addReferenced(st)
	p.findImpliedVolumes()
	return p, nil
}

func (p *State) read(ctx context.Context, c Service, k kind) error {
	list, err := c.Resources.ListResources(ctx, &argonv1.ListResourcesRequest{Kind: k.resource})
	st := c.Env.CachedState(ctx)
	for _, wrapped := range list.GetResources() {
		r := schema.Unwrap(wrapped)
		switch meta := r.GetMeta(); {
		case meta.GetDeleting(), meta.GetManagedBy() != "":
		case !k.clusterWide() && !st.Owns(r): // The project may use a shared resource, but not define it.
			p.refer(k.name(), meta, meta.GetName())
		default:
			p.add(k.name(), r)
			p.usedElsewhere[object(k.name(), meta.GetName())] = hasForeignUser(st, k.resource, meta)
		}
	}
	return err
}

// hasForeignUser reports whether another project uses a resource. A State lacks the resources of other projects.
func hasForeignUser(st *catalog.State, kind string, target *argonv1.Meta) bool {
	for userKind, user := range st.Referrers(kind, target) {
		if catalog.OwnedByProjects(userKind) && !st.Owns(user) {
			return true
		}
	}
	return false
}

// addReferenced adds the objects that documents can refer to but not define.
func (p *State) addReferenced(st *catalog.State) {
	for s := range st.Servers.Values() {
		p.refer(catalog.KindServer, s.GetMeta(), s.GetMeta().GetName())
	}
	for m := range st.Machines.InProject() { // Firewall rules and floating IPs refer to instances as machines.
		p.refer(catalog.KindMachine, m.GetMeta(), m.GetMeta().GetName())
	}
	for _, i := range resource.SortByName(st.Images.InProject()) {
		kind, words := catalog.KindImage, []string{i.GetMeta().GetName()}
		if i.GetSourceFormat() == string(image.App) {
			kind = appImage
		}
		// The name of a cloud image stands only for the image that is named after it. See resolveImages for tags and archives.
		otherBuild := fetch.IsCloudName(i.GetSource()) && fetch.ImageName(i.GetSource()) != i.GetMeta().GetName()
		if kind == catalog.KindImage && !otherBuild || strings.Contains(i.GetSource(), "://") {
			words = append(words, fetch.Redact(i.GetSource()))
		}
		p.refer(kind, i.GetMeta(), words...)
	}
}

// checkRead returns an error if the state lacks a kind, so that its resources would seem not to exist.
func (p *State) checkRead(kind string) error {
	if p.unread[kind] {
		return resource.Errorf(resource.ReasonNotAllowed, "only a cluster admin may use documents of the kind %s", kind)
	}
	return nil
}

// nameOf resolves a reference to the resource's name. An unknown reference is returned unchanged.
func (p *State) nameOf(r schema.Reference) string {
	return cmp.Or(p.names[targetOf(r)], r.Name)
}

// appImage is the kind under which State lists container images. A reference to one may also name a file or a tag.
const appImage = "app image"

// targetOf returns the key of a reference in State.names.
func targetOf(r schema.Reference) resource.Object {
	if r.Kind == catalog.KindImage && r.ByID {
		r.Kind = appImage
	}
	return object(r.Kind, fetch.Redact(r.Name)) // The stored source of an image has no credentials.
}
