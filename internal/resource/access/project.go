package access

import (
	"cmp"
	"context"
	"slices"
	"strings"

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
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// ProjectKind returns the rules of projects.
func ProjectKind() standard.Kind {
	return standard.Rules[*catalogv1.Project, *argonv1.Project]{Plan: planProject, Delete: deleteProject, Show: showProject}
}

func keyOf(p record.Named) string { return record.ProjectKey(p.GetMeta().GetName()) }

func planProject(ctx context.Context, w standard.Write, old, p *catalogv1.Project) error {
	spec := p.GetSpec()
	spec.HostAccess, spec.NetworkIds = distinct(spec.GetHostAccess()), distinct(spec.GetNetworkIds())
	if err := checkSharedNetworks(w.State, old, p); err != nil {
		return err
	}
	if spec.GetRequireEncryption() && !old.GetSpec().GetRequireEncryption() {
		own := w.State.In(keyOf(p))
		if err := checkAllEncrypted(own, p); err != nil {
			return err
		}
		w.Txn.RequireNoNew(own, catalog.KindVolume).RequireNoNew(own, catalog.KindApp).Serialize(own.Revision)
		if !hasEncryptedDisk(w.State) {
			w.Warnf("the cluster has no encrypted disk, so project %s cannot have volumes yet", p.GetMeta().GetName())
		}
	}
	if old != nil || w.Restoring || !record.HasCapability(w.State.Servers.Get(w.Env.ServerID), record.CapNetworks) {
		return nil
	}
	if _, err := w.In(keyOf(p)).Create(ctx, networks.Kind(), networks.Default(nil)); err != nil {
		w.Warnf("project %s has no default network: %v", keyOf(p), err)
	}
	return nil
}

func hasEncryptedDisk(st *catalog.State) bool {
	for s := range st.Servers.Values() {
		if record.AnyDisk(s, (*argonv1.Disk).GetEncrypted) {
			return true
		}
	}
	return slices.ContainsFunc(slices.Collect(st.Stores.Values()), driver.StoreEncrypted)
}

// checkAllEncrypted returns the first reason why the selected project cannot start to require encryption.
func checkAllEncrypted(st *catalog.State, p *catalogv1.Project) error {
	err := resource.CheckEncryptionSupported(st)
	for v := range st.Volumes.InProject() {
		err = cmp.Or(err, resource.CheckEncrypted(st, p, v))
	}
	for app := range st.Apps.InProject() {
		err = cmp.Or(err, resource.CheckEncrypted(st, p, app))
	}
	return err
}

func checkSharedNetworks(st *catalog.State, old, p *catalogv1.Project) error {
	is := resource.Object{Kind: catalog.KindProject, Name: p.GetMeta().GetName()}
	for _, id := range p.GetSpec().GetNetworkIds() {
		n := st.Networks.Get(id)
		switch name := n.GetMeta().GetName(); {
		case n.GetSpec().GetBridged() == nil || keyOf(p) == "":
			const rule = "only the default project's bridged networks can be shared, with other projects"
			return resource.Invalidf("%s: cannot share network %s: %s", is, name, rule)
		case catalog.NamedIn(&st.Networks, keyOf(p), name) != nil, name == record.DefaultNetwork && old == nil:
			return resource.Errorf(resource.ReasonExists, "%s has its own network named %s: rename one of them", is, name)
		}
	}
	for _, id := range old.GetSpec().GetNetworkIds() {
		if !slices.Contains(p.GetSpec().GetNetworkIds(), id) && tenancy.UsesNetwork(st.In(keyOf(p)), id) {
			return resource.Errorf(resource.ReasonInUse, "%s still has workloads or floating IPs in network %s: remove them first",
				is, st.Networks.Get(id).GetMeta().GetName())
		}
	}
	return nil
}

func showProject(st *catalog.State, caller authz.Rights, p *catalogv1.Project, out *argonv1.Project) bool {
	role := caller.In(keyOf(p))
	if role == authz.None {
		return false
	}
	out.Meta.Revision = max(out.GetMeta().GetRevision(), 1) // The default project may have no record, and 0 means "any".
	if p.GetDrillJobId() != "" {
		out.Meta.ManagedBy = "a restore drill"
	}
	out.Status = &argonv1.ProjectStatus{Used: tenancy.UsageOf(st.In(keyOf(p))).Proto(), Role: role}
	return true
}

// ProjectRoles returns the caller's effective role in every project in which the caller has one.
func ProjectRoles(st *catalog.State, caller authz.Rights) (roles []*argonv1.RoleBinding) {
	for p := range st.From(catalog.KindProject, "") {
		if role := caller.In(keyOf(p)); role != authz.None {
			roles = append(roles, &argonv1.RoleBinding{Role: role, Project: p.GetMeta().GetName()})
		}
	}
	return roles
}

func deleteProject(ctx context.Context, w standard.Write, p *catalogv1.Project) (err error) {
	if keyOf(p) == "" {
		return resource.Invalidf("the default project cannot be removed")
	}
	w = w.In(keyOf(p))
	if owned := contents(w.State); len(owned) > 0 {
		return resource.Errorf(resource.ReasonInUse, "%s is not empty: remove %s first",
			resource.Object{Kind: catalog.KindProject, Name: keyOf(p)}, strings.Join(owned, "; "))
	}
	deleteTasks(w.State, w.Txn, keyOf(p))
	if n := catalog.Named(&w.State.Networks, record.DefaultNetwork); n != nil {
		_, err = w.Delete(ctx, networks.Kind(), n.GetMeta())
	}
	return err
}

// contents describes the objects that prevent the removal of the selected project.
func contents(st *catalog.State) []string {
	return slices.Concat(
		namesOf("machine", &st.Machines, func(m *catalogv1.Machine) bool { return st.Apps.Has(m.GetInstanceOf().GetAppId()) }),
		namesOf("app", &st.Apps, record.IsShare),
		namesOf("share", &st.Apps, func(app *catalogv1.App) bool { return !record.IsShare(app) }),
		namesOf("volume", &st.Volumes, nil), namesOf("checkpoint", &st.Checkpoints, nil), namesOf("image", &st.Images, nil),
		namesOf("secret", &st.Secrets, nil), namesOf("floating IP", &st.FloatingIPs, nil), namesOf("firewall rule", &st.Firewall, nil),
		namesOf("route", &st.Routes, nil),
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
