package backupjob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/resource/clusters"
	"github.com/argon-cluster/argon/internal/resource/devicepools"
	"github.com/argon-cluster/argon/internal/resource/externalshares"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/notifiers"
	"github.com/argon-cluster/argon/internal/resource/notifiers/sender"
	"github.com/argon-cluster/argon/internal/resource/routes"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// restoreCluster creates the parts of a cluster's configuration that this cluster lacks. An object that
// cannot be created causes only a warning, because it must not hold up a recovery.
func (r *restorer) restoreCluster(ctx context.Context) error {
	d := r.definition
	// A step must not run after an earlier one has failed. For example, a group would lose its roles in a project that
	// only the next attempt creates.
	for _, step := range []func(context.Context) error{
		restoreEach(r, catalog.KindProject, d.GetProjects(), r.restoreProject),
		restoreEach(r, catalog.KindNetwork, d.GetNetworks(), r.restoreNetwork),
		restoreEach(r, "firewall rule", d.GetFirewallRules(), r.restoreRule),
		restoreEach(r, catalog.KindProject, d.GetProjects(), r.shareNetworks),
		restoreEach(r, catalog.KindGroup, d.GetGroups(), r.restoreGroup),
		restoreEach(r, catalog.KindUser, d.GetUsers(), r.restoreUser),
		restoreEach(r, catalog.KindSecret, d.GetSecrets(), r.restoreSecret),
		restoreEach(r, catalog.KindNotifier, d.GetNotifiers(), r.restoreNotifier),
		restoreEach(r, catalog.KindDevicePool, d.GetDevicePools(), r.restoreDevicePool),
		restoreEach(r, "external share", d.GetExternalShares(), r.restoreExternalShare),
		restoreEach(r, catalog.KindDomain, d.GetDomains(), r.restoreDomain),
		restoreEach(r, catalog.KindBackupPolicy, d.GetPolicies(), r.restorePolicy),
		r.restoreSettings,
	} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return r.update(ctx, r.markRestored)
}

// instanceTimeout is how long floating IPs wait for the controller to create the instances of restored apps.
const instanceTimeout = 10 * time.Second

// restoreFloatingIPs creates the missing floating IPs. Their workloads must have been restored.
func (r *restorer) restoreFloatingIPs(ctx context.Context) error {
	names, deadline := r.savedNames(), time.Now().Add(instanceTimeout)
	restore := func(ctx context.Context, _ *catalog.State, saved *catalogv1.FloatingIP) error {
		a := proto.CloneOf(saved)
		schema.RewriteReferences(a, func(ref schema.Reference) string { return cmp.Or(names[ref.Name], ref.Name) })
		return r.poll(ctx, func(*catalog.State) (bool, error) {
			err := r.createResource(ctx, networks.FloatingIPKind(), a)
			if err != nil && reasonOf(err) != resource.ReasonExists && time.Now().Before(deadline) {
				return false, nil
			}
			return true, err
		})
	}
	return restoreEach(r, "floating IP", r.definition.GetFloatingIps(), restore)(ctx)
}

// restoreEach returns a step that calls restore for each record, in the record's project. The step returns
// only transient errors.
func restoreEach[R record.Named](
	r *restorer, kind string, records []R, restore func(context.Context, *catalog.State, R) error,
) func(context.Context) error {
	one := func(ctx context.Context, st *catalog.State, saved R) error {
		project := saved.GetMeta().GetProject()
		var err error
		switch {
		case saved.GetMeta() == nil, project == record.InternalProject:
		case !r.isSavedProject(st, project):
			r.notef("%v", otherProjectError(project))
		default:
			err = restore(resource.WithProject(ctx, project), st.In(project), saved)
		}
		if err == nil || isTransient(err) || ctx.Err() != nil {
			return err
		}
		if reasonOf(err) != resource.ReasonExists && !errors.Is(err, catalog.ErrExists) {
			r.notef("%s %s was not restored: %v", kind, record.QualifiedName(saved), err)
		}
		return nil
	}
	return func(ctx context.Context) error { return eachWithState(ctx, r.Env, records, one) }
}

// addProject creates a project without a default network, or configures a default project that was never changed.
func (r *restorer) addProject(ctx context.Context, p *catalogv1.Project) error {
	return r.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if own := st.ProjectByKey(record.ProjectKey(p.GetMeta().GetName())); own != nil && own.GetMeta().GetRevision() == 0 {
			_, err := r.write(st, txn).Update(ctx, access.ProjectKind(), p)
			return err
		}
		return r.write(st, txn).Insert(ctx, access.ProjectKind(), proto.CloneOf(p))
	})
}

// restoreProject keeps the project's ID, so that new backups are deduplicated against the old ones.
func (r *restorer) restoreProject(ctx context.Context, _ *catalog.State, saved *catalogv1.Project) error {
	p := &catalogv1.Project{Meta: metaNamed(saved.GetMeta().GetName(), saved), Spec: &argonv1.ProjectSpec{}}
	proto.Merge(p.Spec, saved.GetSpec())
	p.Meta.Id, p.Spec.NetworkIds = saved.GetMeta().GetId(), nil
	return r.addProject(ctx, p)
}

// shareNetworks gives a project that this job has created its access to bridged networks.
func (r *restorer) shareNetworks(ctx context.Context, st *catalog.State, saved *catalogv1.Project) (err error) {
	spec := &argonv1.ProjectSpec{}
	for _, id := range saved.GetSpec().GetNetworkIds() {
		if n := r.savedNetwork(id); n != nil {
			spec.NetworkIds = append(spec.NetworkIds, n.GetMeta().GetName())
		}
	}
	if p := st.Projects.Get(saved.GetMeta().GetId()); len(spec.GetNetworkIds()) > 0 && r.createdDuringJob(p) {
		err = r.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
			_, err := r.write(st, txn).Update(ctx, access.ProjectKind(), &argonv1.Project{Meta: p.GetMeta(), Spec: spec})
			return err
		})
	}
	return err
}

// restoreNetwork creates a network. It replaces the default network of a cluster that has no workloads,
// because that network was created automatically, with other subnets.
func (r *restorer) restoreNetwork(ctx context.Context, st *catalog.State, saved *catalogv1.Network) error {
	name := saved.GetMeta().GetName()
	if n := catalog.Named(&st.Networks, name); n != nil {
		if name != record.DefaultNetwork || st.Machines.Len()+st.Apps.Len() > 0 || proto.Equal(n.GetSpec(), saved.GetSpec()) {
			return nil
		}
		if err := standard.Delete(ctx, r.Env, networks.Kind(), name); err != nil {
			return err
		}
	}
	return r.newNetwork(ctx, saved)
}

// isSavedProject reports whether the project with the given key is the one in the backup. A project that
// only has its name may belong to another tenant (invariant A3).
func (r *restorer) isSavedProject(st *catalog.State, key string) bool {
	id := st.ProjectByKey(key).GetMeta().GetId()
	hasID := func(p *catalogv1.Project) bool { return p.GetMeta().GetId() == id }
	return key == "" || slices.ContainsFunc(r.definition.GetProjects(), hasID)
}

func otherProjectError(name string) error {
	return fmt.Errorf("project %s is not the project in the backup, so nothing is restored into it: "+
		"remove it, or restore its backups individually", name)
}

// dropForeignGrants drops the roles and grants in projects that are not the saved ones.
func (r *restorer) dropForeignGrants(st *catalog.State, from schema.Object) {
	schema.DropReferences(from, func(ref schema.Reference) bool {
		isGrant := ref.Kind == catalog.KindProject && ref.OnDelete == argonv1.OnDelete_ON_DELETE_DROP
		return isGrant && !r.isSavedProject(st, record.ProjectKey(ref.Name))
	})
}

func (r *restorer) restoreGroup(ctx context.Context, _ *catalog.State, saved *catalogv1.Group) error {
	return r.createResource(ctx, access.GroupKind(), saved)
}

// restoreUser creates a user with the saved password and second factor. The account is disabled,
// because it may have been removed on purpose, or may be how the cluster was compromised.
func (r *restorer) restoreUser(ctx context.Context, st *catalog.State, saved *catalogv1.User) error {
	name, u := saved.GetMeta().GetName(), proto.CloneOf(saved)
	if catalog.Named(&st.Users, name) != nil || u.GetSpec() == nil {
		return nil
	}
	u.Meta, u.Spec.Disabled = metaNamed(name, saved), true
	r.dropForeignGrants(st, u)
	r.notef("restored users are disabled: review and enable them")
	return r.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if err := r.write(st, txn).Insert(ctx, access.UserKind(), u); err != nil || !u.GetTotpEnabled() {
			return err
		}
		value := r.internalSecret(access.TOTPSecretName(saved))
		if value == "" {
			return errors.New("the backup lacks the user's second factor")
		}
		return secrets.PutInternal(ctx, r.Secrets, st, txn, access.TOTPSecretName(u), []byte(value), r.Now())
	})
}

func (r *restorer) internalSecret(name string) string {
	for _, s := range r.definition.GetSecrets() {
		if s.GetMeta().GetProject() == record.InternalProject && s.GetMeta().GetName() == name {
			return string(s.GetValue())
		}
	}
	return ""
}

func (r *restorer) restoreSecret(ctx context.Context, _ *catalog.State, saved *catalogv1.BackupSecret) error {
	return r.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		from := secrets.New(metaNamed(saved.GetMeta().GetName(), saved), saved.GetValue())
		s := &catalogv1.Secret{Meta: from.GetMeta(), Spec: from.GetSpec(), Registry: saved.GetRegistry()}
		return r.write(st, txn).Insert(ctx, secrets.Kind(), s)
	})
}

func (r *restorer) restoreNotifier(ctx context.Context, _ *catalog.State, saved *catalogv1.Notifier) error {
	n := proto.CloneOf(saved)
	proto.Merge(n, &catalogv1.Notifier{Spec: &argonv1.NotifierSpec{
		WebhookUrl: r.internalSecret(sender.URLSecretName(saved)), Secret: new(r.internalSecret(sender.SecretName(saved))),
	}})
	return r.createResource(ctx, notifiers.Kind(), n)
}

func (r *restorer) restoreDevicePool(ctx context.Context, _ *catalog.State, saved *catalogv1.DevicePool) error {
	return r.createResource(ctx, devicepools.Kind(), saved)
}

// restoreExternalShare keeps only the servers that are in this cluster, because others do not have the files.
func (r *restorer) restoreExternalShare(ctx context.Context, st *catalog.State, saved *catalogv1.ExternalShare) error {
	e := proto.CloneOf(saved)
	proto.Merge(e, &catalogv1.ExternalShare{Spec: &argonv1.ExternalShareSpec{
		Password: new(r.internalSecret(sharerecord.PasswordSecret(saved))),
	}})
	e.Spec.Servers = slices.DeleteFunc(e.Spec.Servers, func(id string) bool { return !st.Servers.Has(id) })
	err := r.createResource(ctx, externalshares.Kind(), e)
	if err == nil && len(e.GetSpec().GetServers()) < len(saved.GetSpec().GetServers()) {
		r.notef("external share %s has lost servers: name the servers with %s", e.GetMeta().GetName(), e.GetSpec().GetHostPath())
	}
	return err
}

func (r *restorer) restoreDomain(ctx context.Context, _ *catalog.State, saved *catalogv1.Domain) error {
	d := proto.CloneOf(saved)
	key, credentials := record.DomainSecrets(saved)
	proto.Merge(d, &catalogv1.Domain{Spec: &argonv1.DomainSpec{
		KeyPem: new(r.internalSecret(key)), DnsCredentials: new(r.internalSecret(credentials)),
	}})
	return r.createResource(ctx, routes.DomainKind(), d)
}

// restoreRoutes creates the missing routes. Their workloads must have been restored.
func (r *restorer) restoreRoutes(ctx context.Context) error {
	restore := func(ctx context.Context, _ *catalog.State, saved *catalogv1.Route) error {
		return r.createResource(ctx, routes.Kind(), saved)
	}
	if len(r.definition.GetRoutes()) > 0 && r.definition.GetSettings().GetAcmeDirectory() != "" &&
		r.View.State().Cluster.GetSettings().GetAcmeDirectory() == "" {
		r.notef("routes use the cluster CA: enable ACME once their DNS names point to this cluster")
	}
	return restoreEach(r, catalog.KindRoute, r.definition.GetRoutes(), restore)(ctx)
}

// createResource recreates a saved record, without its grants to projects that are not the saved ones.
func (r *restorer) createResource(ctx context.Context, k standard.Kind, saved schema.Object) error {
	return r.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		from := proto.CloneOf(saved)
		r.dropForeignGrants(st, from)
		_, err := r.write(st, txn).Create(ctx, k, from)
		return err
	})
}

func (r *restorer) write(st *catalog.State, txn *catalog.Txn) standard.Write {
	return standard.Write{Env: r.Env, State: st, Txn: txn, Restoring: true}
}

// metaNamed returns the meta of a saved record for its copy, which may be in another project.
func metaNamed(name string, saved record.Named) *argonv1.Meta {
	meta := saved.GetMeta()
	return &argonv1.Meta{Name: name, Labels: meta.GetLabels(), DeletionProtection: meta.GetDeletionProtection()}
}

// restorePolicy creates a paused policy, so that a half-recovered cluster makes no backups.
func (r *restorer) restorePolicy(ctx context.Context, _ *catalog.State, saved *catalogv1.BackupPolicy) error {
	name, spec := saved.GetMeta().GetName(), cmp.Or(proto.CloneOf(saved.GetSpec()), &argonv1.BackupPolicySpec{})
	if spec.Paused = true; name == r.backup.GetPolicy() { // The target may have another name here.
		spec.Target = r.spec.GetTarget()
	}
	err := r.createResource(ctx, backups.PolicyKind(), &catalogv1.BackupPolicy{Meta: saved.GetMeta(), Spec: spec})
	if err == nil {
		r.notef("backup policy %s is paused: check the settings of its target, and resume it once the recovery is complete", name)
	}
	return err
}

// restoreSettings copies the settings that do not depend on the site to a cluster without workloads.
func (r *restorer) restoreSettings(ctx context.Context) error {
	if st := r.View.State(); st.Machines.Len()+st.Apps.Len() > 0 {
		return nil
	}
	s := r.definition.GetSettings()
	_, err := clusters.Service{Env: r.Env}.SetCluster(ctx, &argonv1.SetClusterRequest{Settings: &argonv1.Settings{
		ReplicaGrace: s.GetReplicaGrace(), VoterGrace: s.GetVoterGrace(), ScrubInterval: s.GetScrubInterval(), ScrubOff: s.GetScrubOff(),
		CpuOvercommit: s.GetCpuOvercommit(), MemoryOvercommitPercent: s.GetMemoryOvercommitPercent(),
		MaxUnpackedImageBytes: s.GetMaxUnpackedImageBytes(), ImportAllow: s.GetImportAllow(), CloudImages: s.GetCloudImages(),
		Balance: s.GetBalance(), BalanceHours: s.GetBalanceHours(), BalanceBytesPerSecond: s.GetBalanceBytesPerSecond(),
		BalanceLinkMoves: s.GetBalanceLinkMoves(),
	}})
	if err != nil && !isTransient(err) {
		r.notef("the settings were not restored: %v", err)
		return nil
	}
	return err
}
