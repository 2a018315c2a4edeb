package watch

import (
	"iter"
	"maps"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/firewall"
	"github.com/argon-cluster/argon/internal/resource/images"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/routes"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/shares"
	"github.com/argon-cluster/argon/internal/resource/stores"
	"github.com/argon-cluster/argon/internal/resource/tasks"
)

type object = argonv1.WatchedObject

// viewer builds the views of one state for one caller.
type viewer struct {
	st     *catalog.State
	rights authz.Rights
	// byProject caches the results of State.In.
	byProject map[string]*catalog.State
}

func newViewer(st *catalog.State, rights authz.Rights) *viewer {
	return &viewer{st: st, rights: rights, byProject: map[string]*catalog.State{}}
}

// reads reports whether the caller may read a record that belongs to a project (A2).
func (v *viewer) reads(r record.Named) bool {
	return v.rights.In(r.GetMeta().GetProject()) >= authz.Viewer
}

// stateFor returns the state that resolves names in the project of r.
func (v *viewer) stateFor(r record.Named) *catalog.State {
	key := r.GetMeta().GetProject()
	if v.byProject[key] == nil {
		v.byProject[key] = v.st.InProjectOf(r)
	}
	return v.byProject[key]
}

// source provides the views of one kind of record.
type source struct {
	kind string
	// all yields the objects that the caller may read.
	all iter.Seq[*object]
	// get returns an object, or nil if it does not exist or the caller may not read it.
	get func(id string) *object
	// indexed lists the kinds whose effects on these views are all found by dependents.
	indexed []string
}

// sources returns a source for every kind in the stream.
func (v *viewer) sources() []source {
	indexed := []string{catalog.KindMachine, catalog.KindVolume, catalog.KindVolumeStatus, catalog.KindUsage}
	return []source{
		projectSource(v),
		sourceOf(v, catalog.KindServer, &v.st.Servers, serverObject),
		sourceOf(v, catalog.KindStore, &v.st.Stores, storeObject),
		sourceOf(v, catalog.KindNetwork, &v.st.Networks, networkObject),
		sourceOf(v, catalog.KindImage, &v.st.Images, ifReadable(imageObject)),
		sourceOf(v, catalog.KindVolume, &v.st.Volumes, ifReadable(volumeObject), indexed...),
		sourceOf(v, catalog.KindMachine, &v.st.Machines, ifReadable(machineObject), indexed...),
		sourceOf(v, catalog.KindApp, &v.st.Apps, ifReadable(appObject)),
		sourceOf(v, catalog.KindCheckpoint, &v.st.Checkpoints, ifReadable(checkpointObject)),
		sourceOf(v, catalog.KindFloatingIP, &v.st.FloatingIPs, ifReadable(floatingIPObject)),
		sourceOf(v, catalog.KindFirewallRule, &v.st.Firewall, ifReadable(ruleObject)),
		sourceOf(v, catalog.KindRoute, &v.st.Routes, ifReadable(routeObject)),
		sourceOf(v, catalog.KindSecret, &v.st.Secrets, ifReadable(secretObject)),
		sourceOf(v, catalog.KindTask, &v.st.Tasks, taskObject, indexed...),
	}
}

func sourceOf[R record.Named](
	v *viewer, kind string, records *catalog.Records[R], build func(*viewer, R) *object, indexed ...string,
) source {
	identified := func(id string, r R) *object {
		o := build(v, r)
		if o != nil {
			o.Id = id
		}
		return o
	}
	get := func(id string) *object {
		if !records.Has(id) {
			return nil
		}
		return identified(id, records.Get(id))
	}
	all := func(yield func(*object) bool) {
		for id, r := range records.All() {
			if o := identified(id, r); o != nil && !yield(o) {
				return
			}
		}
	}
	return source{kind: kind, all: all, get: get, indexed: indexed}
}

// ifReadable limits build to the records of the projects that the caller may read (A2).
func ifReadable[R record.Named](build func(*viewer, R) *object) func(*viewer, R) *object {
	return func(v *viewer, r R) *object {
		if !v.reads(r) {
			return nil
		}
		return build(v, r)
	}
}

// projectSource differs from the other sources because the default project may have no record.
func projectSource(v *viewer) source {
	views := sync.OnceValue(func() map[string]*object {
		byID := map[string]*object{}
		for r := range v.st.From(catalog.KindProject, "") {
			if p, ok := access.ProjectKind().Resource(v.st, v.rights, r).(*argonv1.Project); ok {
				id := p.GetMeta().GetId()
				byID[id] = &object{Id: id, View: &argonv1.WatchedObject_Project{Project: p}}
			}
		}
		return byID
	})
	return source{
		kind: catalog.KindProject,
		all:  func(yield func(*object) bool) { maps.Values(views())(yield) },
		get:  func(id string) *object { return views()[id] },
	}
}

func machineObject(v *viewer, r *catalogv1.Machine) *object {
	if record.IsInstance(r) {
		return nil
	}
	return &object{View: &argonv1.WatchedObject_Machine{Machine: apiview.Machine(v.stateFor(r), r)}}
}

func volumeObject(v *viewer, r *catalogv1.Volume) *object {
	if r.GetCheckpointId() != "" {
		return nil
	}
	return &object{View: &argonv1.WatchedObject_Volume{Volume: apiview.Volume(v.stateFor(r), r)}}
}

func imageObject(v *viewer, r *catalogv1.Image) *object {
	return &object{View: &argonv1.WatchedObject_Image{Image: images.View(v.stateFor(r), r)}}
}

func checkpointObject(v *viewer, r *catalogv1.Checkpoint) *object {
	return &object{View: &argonv1.WatchedObject_Checkpoint{Checkpoint: machines.CheckpointView(v.stateFor(r), r)}}
}

func floatingIPObject(v *viewer, r *catalogv1.FloatingIP) *object {
	view := networks.FloatingIPKind().Resource(v.stateFor(r), v.rights, r).(*argonv1.FloatingIP)
	return &object{View: &argonv1.WatchedObject_FloatingIp{FloatingIp: view}}
}

func ruleObject(v *viewer, r *catalogv1.FirewallRule) *object {
	view := firewall.Kind().Resource(v.stateFor(r), v.rights, r).(*argonv1.FirewallRule)
	return &object{View: &argonv1.WatchedObject_FirewallRule{FirewallRule: view}}
}

func routeObject(v *viewer, r *catalogv1.Route) *object {
	view := routes.Kind().Resource(v.stateFor(r), v.rights, r).(*argonv1.Route)
	return &object{View: &argonv1.WatchedObject_Route{Route: view}}
}

func secretObject(v *viewer, r *catalogv1.Secret) *object {
	shown := secrets.Kind().Resource(v.stateFor(r), v.rights, r).(*argonv1.Secret)
	return &object{View: &argonv1.WatchedObject_Secret{Secret: shown}}
}

func appObject(v *viewer, r *catalogv1.App) *object {
	if record.IsShare(r) {
		return &object{View: &argonv1.WatchedObject_Share{Share: shares.View(v.stateFor(r), r)}}
	}
	view := apps.View(v.stateFor(r), r)
	// One huge app must not break the stream. The instance counts remain exact.
	for len(view.Status.Instances) > 0 && proto.Size(view) > maxObjectBytes {
		view.Status.Instances = view.Status.Instances[:len(view.Status.Instances)/2]
	}
	return &object{View: &argonv1.WatchedObject_App{App: view}}
}

func networkObject(v *viewer, r *catalogv1.Network) *object {
	st := v.stateFor(r)
	if !v.reads(r) {
		project, ok := v.grantee(r)
		if !ok {
			return nil
		}
		st = v.st.In(project)
	}
	view := networks.Kind().Resource(st, v.rights, r).(*argonv1.Network)
	return &object{View: &argonv1.WatchedObject_Network{Network: view}}
}

// grantee returns a project of the caller that has been granted the use of a bridged network.
func (v *viewer) grantee(n *catalogv1.Network) (project string, ok bool) {
	for _, key := range slices.Sorted(maps.Keys(v.rights.Projects)) {
		if slices.Contains(v.st.ProjectByKey(key).GetSpec().GetNetworkIds(), n.GetMeta().GetId()) {
			return key, true
		}
	}
	return "", false
}

func serverObject(v *viewer, r *argonv1.Server) *object {
	view := apiview.Server(v.st, r)
	resource.Scope{State: v.st, Tenant: v.rights.Cluster == authz.None}.RedactServers(view)
	return &object{View: &argonv1.WatchedObject_Server{Server: view}}
}

func storeObject(v *viewer, r *catalogv1.Store) *object {
	view := stores.Kind().Resource(v.st, v.rights, r).(*argonv1.Store)
	return &object{View: &argonv1.WatchedObject_Store{Store: view}}
}

func taskObject(v *viewer, r *argonv1.Task) *object {
	if !tasks.Readable(v.st, v.rights, r) {
		return nil
	}
	return &object{View: &argonv1.WatchedObject_Task{Task: r}}
}
