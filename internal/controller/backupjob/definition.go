package backupjob

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/firewall"
	"github.com/argon-cluster/argon/internal/resource/notifiers/sender"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// define collects the records that a restore needs in order to recreate the subject (invariant B1).
func (j *job) define(ctx context.Context, c *capture) (d *catalogv1.BackupDefinition, err error) {
	if c.Meta == nil {
		d, err = j.defineCluster(ctx, c.state)
	} else {
		d, err = j.defineWorkload(ctx, c)
	}
	if err != nil {
		return nil, resource.Errorf(cmp.Or(reasonOf(err), resource.ReasonUnavailable), "read the definition of %s: %w",
			record.FormatSubject(j.spec.GetSubject()), err)
	}
	d.Machines = referencedMachines(c.state, d)
	return d, nil
}

func (j *job) defineWorkload(ctx context.Context, c *capture) (d *catalogv1.BackupDefinition, err error) {
	st := c.state
	d = &catalogv1.BackupDefinition{App: proto.CloneOf(c.App), Checkpoint: c.checkpoint, Volumes: c.Volumes}
	if d.Machine, err = j.Store.WithCloudInit(ctx, c.Machine); err != nil {
		return nil, err
	}
	if c.App != nil {
		d.App.History, d.Machine = backupplan.RollbackTarget(d.App), catalog.Named(&st.Machines, appplan.Name(c.App, 1))
		addresses := firewall.Successors{}
		for m := range st.InstancesOf(c.App.GetMeta().GetId()) {
			addresses.AddAddresses(m, m.GetMeta().GetId())
		}
		d.InstanceAddresses = addresses
	}
	for _, nic := range c.Spec().GetNetworks() {
		if n := st.Networks.Get(nic.GetNetworkId()); n != nil && !slices.Contains(d.Networks, n) {
			d.Networks, d.FirewallRules = append(d.Networks, n), slices.AppendSeq(d.FirewallRules, st.RulesFor(nic.GetNetworkId()))
		}
	}
	d.ShareIds = map[string]string{}
	for _, mount := range c.Spec().GetShares() {
		if mount.GetExternal() == "" {
			d.ShareIds[mount.GetName()] = record.OriginalID(sharerecord.Named(st, mount.GetName()))
		}
	}
	d.Images = append(d.Images, c.Images(st)...)
	specs := backupplan.Specs(proto.CloneOf(c.Spec()), d.GetApp().GetHistory())
	if err := j.addSecretsOf(ctx, st, d, specs); err != nil {
		return nil, err
	}
	j.warnOfOmissions(c)
	return d, nil
}

// addSecretsOf adds the secrets that a workload's specs use. A backup holds one value for each name, so a spec that
// needs another version than an earlier spec in the list is changed to use a secret of its own.
func (j *job) addSecretsOf(ctx context.Context, st *catalog.State, d *catalogv1.BackupDefinition, specs []*argonv1.MachineSpec) error {
	added := map[string]uint32{}
	for _, spec := range specs {
		for _, use := range spec.GetContainer().GetSecrets() {
			s, name := catalog.Named(&st.Secrets, use.GetName()), use.GetName()
			if version, ok := added[name]; ok && version != use.GetVersion() {
				use.Name = record.WithSuffix(name, shortHash(s.GetMeta().GetId(), fmt.Sprint(use.GetVersion())))
			}
			if _, ok := added[use.GetName()]; ok || s == nil {
				continue
			}
			added[use.GetName()] = use.GetVersion()
			if err := j.addSecret(ctx, d, s, use.GetVersion(), use.GetName()); err != nil {
				return err
			}
		}
	}
	return nil
}

// warnOfOmissions reports the volumes that the workload uses, but that the backup lacks.
func (j *job) warnOfOmissions(c *capture) {
	for _, e := range sharerecord.ExternalOf(c.state, c.Spec()) {
		j.warnf("the files of external share %s are not in this backup", e.GetMeta().GetName())
	}
	for _, v := range c.Volumes {
		if !slices.Contains(c.Data(), v) {
			j.warnf("volume %s is excluded, and would be restored empty", v.GetMeta().GetName())
		}
	}
	for _, name := range backupplan.MountedNames(c.state, c.App) {
		v := catalog.Named(&c.state.Volumes, name)
		if v != nil && !slices.Contains(c.Volumes, v) && c.App.GetSubvolume() == nil {
			j.warnf("volume %s is not in this backup, because it belongs to another workload", v.GetMeta().GetName())
		}
	}
}

// definitionVersion returns a value that changes with the parts of a workload's definition on which its
// data may depend, such as its image and its secrets.
func definitionVersion(st *catalog.State, w backupplan.Workload) string {
	// The specs come from the catalog, so they can be encoded.
	spec, _ := proto.MarshalOptions{Deterministic: true}.Marshal(&argonv1.AppSpec{
		Template: w.Spec(), Volumes: w.App.GetSpec().GetVolumes(),
	})
	parts := []string{string(spec)}
	for _, use := range w.Spec().GetContainer().GetSecrets() {
		parts = append(parts, fmt.Sprint(secret.Latest(catalog.Named(&st.Secrets, use.GetName()))))
	}
	return shortHash(parts...)
}

// addSecret adds a version of a secret, or the latest if version is 0, under the given name. s may be nil.
func (j *job) addSecret(ctx context.Context, d *catalogv1.BackupDefinition, s *catalogv1.Secret, version uint32, name string) error {
	if s == nil {
		return nil
	}
	value, err := j.Secrets.Open(ctx, s, cmp.Or(version, secret.Latest(s)))
	if err != nil {
		return err
	}
	meta := s.GetMeta()
	if name != meta.GetName() {
		meta = &argonv1.Meta{Name: name}
	}
	d.Secrets = append(d.Secrets, &catalogv1.BackupSecret{Meta: meta, Value: value, Registry: s.GetRegistry()})
	return nil
}

// defineCluster collects the configuration that is independent of the cluster's servers. It omits the
// CA, sessions, and the keys of Ceph stores and of backup targets.
func (j *job) defineCluster(ctx context.Context, st *catalog.State) (*catalogv1.BackupDefinition, error) {
	d := &catalogv1.BackupDefinition{
		Settings: st.Cluster.GetSettings(), Projects: permanent(st, &st.Projects), Users: permanent(st, &st.Users),
		Groups: permanent(st, &st.Groups), ExternalShares: permanent(st, &st.ExternalShares),
		Notifiers: permanent(st, &st.Notifiers), DevicePools: permanent(st, &st.DevicePools), Policies: permanent(st, &st.BackupPolicies),
		Networks: permanent(st, &st.Networks), FirewallRules: permanent(st, &st.Firewall),
		FloatingIps: slices.DeleteFunc(permanent(st, &st.FloatingIPs), (*catalogv1.FloatingIP).GetRemoving),
		Domains:     permanent(st, &st.Domains),
	}
	for _, r := range permanent(st, &st.Routes) {
		saved := &catalogv1.Route{Meta: r.GetMeta(), Spec: proto.CloneOf(r.GetSpec())}
		schema.RewriteReferences(saved, st.InProjectOf(r).TargetName) // A restored target has another ID.
		d.Routes = append(d.Routes, saved)
	}
	if name := j.spec.GetPolicy(); name != "" {
		p := catalog.Named(&st.BackupPolicies, name)
		if p == nil || !backupplan.MatchesID(j.spec.GetPolicyId(), p.GetMeta().GetId()) {
			return nil, resource.NotFound(catalog.KindBackupPolicy, name)
		}
		if d.Covered = backupplan.Covered(st, p); len(d.Covered) == 1 {
			j.warnf("policy %s selects no workload or volume: check its selector", name)
		}
		d.CoveredIds = map[string]string{}
		for _, s := range d.GetCovered() {
			d.CoveredIds[record.FormatSubject(s)] = backupplan.SubjectID(st, s)
		}
	}
	secrets := slices.DeleteFunc(permanent(st, &st.Secrets), func(s *catalogv1.Secret) bool {
		return s.GetMeta().GetProject() == record.InternalProject ||
			driver.StoreWithKey(st.InProjectOf(s), s.GetMeta().GetName()) != nil
	})
	for _, name := range internalSecrets(d) {
		secrets = append(secrets, catalog.NamedIn(&st.Secrets, record.InternalProject, name))
	}
	for _, s := range secrets {
		if err := j.addSecret(ctx, d, s, 0, s.GetMeta().GetName()); err != nil {
			j.warnf("secret %s is not in the backup: %v", record.QualifiedName(s), err)
		}
	}
	return d, nil
}

// internalSecrets returns the names of the secrets in which the saved records may keep their secret fields.
func internalSecrets(d *catalogv1.BackupDefinition) (names []string) {
	for _, u := range d.GetUsers() {
		names = append(names, access.TOTPSecretName(u))
	}
	for _, n := range d.GetNotifiers() {
		names = append(names, sender.SecretName(n), sender.URLSecretName(n))
	}
	for _, e := range d.GetExternalShares() {
		names = append(names, sharerecord.PasswordSecret(e))
	}
	for _, domain := range d.GetDomains() {
		key, credentials := record.DomainSecrets(domain)
		names = append(names, key, credentials)
	}
	return names
}

// permanent returns the records of all projects, except those of a drill.
func permanent[R record.Named](st *catalog.State, records *catalog.Records[R]) []R {
	return slices.DeleteFunc(slices.Collect(records.Values()), func(r R) bool {
		if p, ok := any(r).(*catalogv1.Project); ok {
			return backupplan.InDrill(st, p.GetMeta().GetName())
		}
		return backupplan.InDrill(st, r.GetMeta().GetProject())
	})
}

func referencedMachines(st *catalog.State, d *catalogv1.BackupDefinition) (list []*argonv1.Meta) {
	for m := range st.InstancesOf(d.GetApp().GetMeta().GetId()) { // A later rule may name any instance.
		list = append(list, m.GetMeta())
	}
	var refs []schema.Reference
	for _, rule := range d.GetFirewallRules() {
		refs = append(refs, schema.References(rule)...)
	}
	for _, ip := range d.GetFloatingIps() {
		refs = append(refs, schema.References(ip)...)
	}
	for _, r := range refs {
		if meta := st.Machines.Get(r.Name).GetMeta(); meta != nil && !slices.Contains(list, meta) {
			list = append(list, meta)
		}
	}
	return list
}
