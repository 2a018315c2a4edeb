package access

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// CreateProject creates a project and, if the servers support networks, its default network.
func (s Service) CreateProject(ctx context.Context, req *argonv1.CreateProjectRequest) (*argonv1.CreateProjectResponse, error) {
	name := req.GetName()
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if name != "" && st.ProjectByKey(record.ProjectKey(name)) != nil {
			return resource.AlreadyExists(catalog.KindProject, name)
		}
		p := &argonv1.Project{Meta: &argonv1.Meta{Name: name}, Spec: cmp.Or(proto.CloneOf(req.GetSpec()), &argonv1.ProjectSpec{})}
		return PlanCreateProject(st, txn, p)
	})
	if err != nil {
		return nil, err
	}
	res := &argonv1.CreateProjectResponse{Project: projectView(st, resource.RightsOf(ctx, st), st.ProjectByKey(name))}
	if record.HasCapability(st.Servers.Get(s.Env.ServerID), record.CapNetworks) {
		if err := standard.Create(resource.WithProject(ctx, name), s.Env, networks.Kind(), networks.Default(nil)); err != nil {
			res.Warnings = append(res.Warnings, fmt.Sprintf("project %s has no default network: %v", name, err))
		}
	}
	return res, nil
}

// PlanCreateProject validates a new project, and adds it to a transaction.
func PlanCreateProject(st *catalog.State, txn *catalog.Txn, p *argonv1.Project) error {
	if err := resource.CheckName(catalog.KindProject, p.GetMeta().GetName()); err != nil {
		return err
	}
	if err := planProject(st, txn, nil, p); err != nil {
		return err
	}
	txn.Create(p)
	return nil
}

// planProject validates and normalizes the spec of p, whose previous record is old.
func planProject(st *catalog.State, txn *catalog.Txn, old, p *argonv1.Project) error {
	is, spec := resource.Object{Kind: catalog.KindProject, Name: p.GetMeta().GetName()}, p.GetSpec()
	for _, feature := range spec.GetHostAccess() {
		if feature == argonv1.HostAccess_HOST_ACCESS_UNSPECIFIED || !resource.IsKnownEnum(feature) {
			return resource.Invalidf("%s: invalid host access %d", is, feature)
		}
	}
	for i, key := range spec.GetNetworkIds() {
		n, ok := resource.ByNameOrID(st, &st.Networks, key)
		switch {
		case !ok:
			return resource.NotFound(catalog.KindNetwork, key)
		case n.GetSpec().GetBridged() == nil || keyOf(p) == "":
			return resource.Invalidf("%s: cannot share network %s: only the default project's bridged networks can be shared, with other projects",
				is, key)
		case catalog.NamedIn(&st.Networks, keyOf(p), n.GetMeta().GetName()) != nil,
			n.GetMeta().GetName() == record.DefaultNetwork && old == nil:
			return resource.Errorf(resource.ReasonExists,
				"%s has its own network named %s: rename one of the two networks", is, n.GetMeta().GetName())
		}
		spec.NetworkIds[i] = n.GetMeta().GetId()
		txn.Touch(n) // conflicts with a concurrent removal
	}
	for _, id := range old.GetSpec().GetNetworkIds() {
		if !slices.Contains(spec.GetNetworkIds(), id) && tenancy.UsesNetwork(st.In(keyOf(p)), id) {
			return resource.Errorf(resource.ReasonInUse,
				"%s still has workloads or floating IPs in network %s: remove them first",
				is, st.Networks.Get(id).GetMeta().GetName())
		}
	}
	spec.HostAccess, spec.NetworkIds = distinct(spec.GetHostAccess()), distinct(spec.GetNetworkIds())
	if proto.Size(spec.GetQuota()) == 0 {
		spec.Quota = nil
	}
	return CheckText("description", spec.GetDescription())
}

// ListProjects returns the projects in which the caller has a role.
func (s Service) ListProjects(ctx context.Context, req *argonv1.ListProjectsRequest) (*argonv1.ListProjectsResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	rights, name := resource.RightsOf(ctx, st), func(p *argonv1.Project) string { return p.GetMeta().GetName() }
	list, next, err := resource.Page(req, resource.FromSlice(readableProjects(st, rights), name), func(p *argonv1.Project) bool {
		return strings.HasPrefix(name(p), req.GetNamePrefix())
	})
	res := &argonv1.ListProjectsResponse{NextPageToken: next}
	for _, p := range list {
		res.Projects = append(res.Projects, projectView(st, rights, p))
	}
	return res, err
}

// GetProject returns one project. A project in which the caller has no role is not found.
func (s Service) GetProject(ctx context.Context, req *argonv1.GetProjectRequest) (*argonv1.GetProjectResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	rights, p := resource.RightsOf(ctx, st), st.ProjectByKey(record.ProjectKey(req.GetName()))
	if p == nil || rights.In(keyOf(p)) == authz.None {
		return nil, resource.NotFound(catalog.KindProject, req.GetName())
	}
	return &argonv1.GetProjectResponse{Project: projectView(st, rights, p)}, nil
}

// SetProject changes a project. Lowering a quota or withdrawing host access stops no workload.
func (s Service) SetProject(ctx context.Context, req *argonv1.SetProjectRequest) (*argonv1.SetProjectResponse, error) {
	key := record.ProjectKey(req.GetName())
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old := st.ProjectByKey(key)
		if old == nil || req.GetName() == "" {
			return resource.NotFound(catalog.KindProject, req.GetName())
		}
		p := proto.CloneOf(old)
		if err := cmp.Or(resource.CheckRevision(catalog.KindProject, p.GetMeta(), req),
			setSpec(catalog.KindProject, p.GetSpec(), req), planProject(st, txn, old, p)); err != nil {
			return err
		}
		if s.Env.SetChangedBy(ctx, st, p.GetMeta()); p.GetMeta().GetRevision() == 0 {
			txn.Create(p)
		} else {
			txn.Put(p)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetProjectResponse{Project: projectView(st, resource.RightsOf(ctx, st), st.ProjectByKey(key))}, nil
}

// RemoveProject removes a project that owns nothing but its default network.
func (s Service) RemoveProject(ctx context.Context, req *argonv1.RemoveProjectRequest) (*argonv1.RemoveProjectResponse, error) {
	name := req.GetName()
	if name == record.DefaultProject {
		return nil, resource.Invalidf("the default project cannot be removed")
	}
	// The network is deleted first, because the catalog deletes only a project that is already empty.
	for removed := false; !removed; {
		_, err := s.Env.UpdateAndRead(resource.WithProject(ctx, name), func(st *catalog.State, txn *catalog.Txn) error {
			p, err := editable(catalog.KindProject, &st.Projects, req)
			if err != nil {
				return err
			}
			if owned := contents(st); len(owned) > 0 {
				return resource.Errorf(resource.ReasonInUse, "%s is not empty: remove %s first",
					resource.Object{Kind: catalog.KindProject, Name: name}, strings.Join(owned, "; "))
			}
			w := standard.Write{Env: s.Env, State: st, Txn: txn}
			network := catalog.Named(&st.Networks, record.DefaultNetwork)
			if removed = network == nil; removed {
				deleteTasks(st, txn.Delete(p), name)
				return w.ReleaseReferences(ctx, catalog.KindProject, p.GetMeta())
			}
			_, err = w.Delete(ctx, networks.Kind(), network.GetMeta())
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return &argonv1.RemoveProjectResponse{}, nil
}

// contents describes the objects that prevent the removal of the selected project.
func contents(st *catalog.State) []string {
	return slices.Concat(
		namesOf("machine", &st.Machines, func(m *argonv1.Machine) bool { return st.Apps.Has(m.GetInstanceOf().GetAppId()) }),
		namesOf("app", &st.Apps, record.IsShare),
		namesOf("share", &st.Apps, func(app *argonv1.App) bool { return !record.IsShare(app) }),
		namesOf("volume", &st.Volumes, nil), namesOf("checkpoint", &st.Checkpoints, nil), namesOf("image", &st.Images, nil),
		namesOf("secret", &st.Secrets, nil), namesOf("floating IP", &st.FloatingIPs, nil), namesOf("firewall rule", &st.Firewall, nil),
		namesOf("network", &st.Networks, func(n *catalogv1.Network) bool { return n.GetMeta().GetName() == record.DefaultNetwork }),
	)
}

func namesOf[R record.Named](noun string, records *catalog.Records[R], skip func(R) bool) []string {
	var names []string
	for r := range records.InProject() {
		if skip == nil || !skip(r) {
			names = append(names, r.GetMeta().GetName())
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{describe.Names(noun, names)}
}

// deleteTasks deletes a project's tasks, which a later project of the same name must not inherit.
func deleteTasks(st *catalog.State, txn *catalog.Txn, project string) {
	for t := range st.Tasks.Values() {
		if t.GetMeta().GetProject() == project {
			txn.Delete(t)
		}
	}
}
