package backupjob

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/control/apply"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/imageops"
	"github.com/argon-cluster/argon/internal/control/ops/networkops"
	"github.com/argon-cluster/argon/internal/control/ops/secretops"
	"github.com/argon-cluster/argon/internal/control/tenancy"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/image"
)

// This file creates the networks, images, secrets and rules that a workload needs. It never changes an
// object that something else may use.

const (
	// ruleTimeout is how long firewall rules and floating IPs wait for the instances to which they refer.
	ruleTimeout = 10 * time.Second
	// kindAppImage is the kind of a reference to a container image. See apply.References.
	kindAppImage = "app image"
)

func (r *restorer) createDependencies(ctx context.Context) error {
	r.shared.Lock()
	defer r.shared.Unlock()
	r.names = map[ops.Resource]string{}
	if err := r.createProject(ctx); err != nil {
		return err
	}
	d := r.definition
	if err := eachWithState(ctx, r.Parts, r.neededNetworks(), r.createNetwork); err != nil {
		return err
	}
	return cmp.Or(eachWithState(ctx, r.Parts, d.GetImages(), r.createImage), eachWithState(ctx, r.Parts, d.GetSecrets(), r.createSecret))
}

// eachWithState calls create for each record, with a state that shows the results of the earlier calls.
func eachWithState[R any](ctx context.Context, p *ops.Parts, records []R, create func(context.Context, *catalog.State, R) error) error {
	for _, saved := range records {
		st, err := p.CurrentState(ctx)
		if err == nil {
			err = create(ctx, st, saved)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *restorer) neededNetworks() []*argonv1.Network {
	list := slices.Clone(r.definition.GetNetworks())
	switch {
	case r.options.GetNetwork() != "":
		return nil
	case r.isDrill() && r.to.GetKind() == catalog.KindMachine: // for user-mode NICs
		return append(list, &argonv1.Network{Meta: &argonv1.Meta{Name: record.DefaultNetwork}})
	}
	return list
}

// createNetwork creates a network with its firewall rules, unless the project has one of that name.
func (r *restorer) createNetwork(ctx context.Context, st *catalog.State, saved *argonv1.Network) error {
	name := saved.GetMeta().GetName()
	r.names[ops.Resource{Kind: catalog.KindNetwork, Name: saved.GetMeta().GetId()}] = name
	n := tenancy.Network(st, name)
	if n == nil {
		if err := r.newNetwork(ctx, saved); err != nil {
			return ops.PrefixError("create a network for the workload", err)
		}
	}
	if n == nil || r.createdDuringJob(n) { // An earlier attempt may have created the network, but not its rules.
		r.restoreRules(ctx, saved)
	}
	return nil
}

func (j *job) createdDuringJob(r record.Named) bool {
	return r.GetMeta().GetCreatedRevision() > j.spec.GetMeta().GetCreatedRevision()
}

// restoreRules creates or queues the firewall rules of a new network. A recovery takes them from the
// cluster's configuration instead. The caller must hold r.shared.
func (r *restorer) restoreRules(ctx context.Context, saved *argonv1.Network) {
	if r.spec.GetType() != record.JobRestore {
		return
	}
	for _, rule := range r.definition.GetFirewallRules() {
		if rule.GetSpec().GetNetworkId() == saved.GetMeta().GetId() {
			r.addRule(r.to.GetProject(), rule)
		}
	}
	r.createRulesLocked(ctx)
}

// resumeRules creates the firewall rules that were pending when an earlier attempt ended.
func (r *restorer) resumeRules(ctx context.Context, st *catalog.State) {
	r.shared.Lock()
	defer r.shared.Unlock()
	for _, saved := range r.neededNetworks() {
		if r.createdDuringJob(tenancy.Network(st, saved.GetMeta().GetName())) {
			r.restoreRules(ctx, saved)
		}
	}
}

// newNetwork creates a network with its former subnets if possible, and otherwise with free ones.
func (r *restorer) newNetwork(ctx context.Context, saved *argonv1.Network) error {
	req := &argonv1.CreateNetworkRequest{Name: saved.GetMeta().GetName(), Spec: proto.CloneOf(saved.GetSpec()), Labels: saved.GetMeta().GetLabels()}
	if r.isDrill() {
		req.Spec = &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Isolated: true}}}
	}
	networks := networkops.Networks{Parts: r.Parts}
	_, err := networks.CreateNetwork(ctx, req)
	if overlay, why := req.GetSpec().GetOverlay(), reasonOf(err); overlay != nil && (why == ops.ReasonInUse || why == ops.ReasonNotAllowed) {
		r.notef("network %s gets new subnets, because %s cannot be used", req.GetName(), strings.Join(overlay.GetSubnets(), " and "))
		overlay.Subnets = nil
		_, err = networks.CreateNetwork(ctx, req)
	}
	return err
}

// createImage imports an image from the backup, unless the project has the same one.
func (r *restorer) createImage(ctx context.Context, st *catalog.State, saved *argonv1.Image) error {
	use := func(id, name string) {
		r.names[ops.Resource{Kind: kindAppImage, Name: saved.GetMeta().GetId()}] = id
		r.names[ops.Resource{Kind: catalog.KindImage, Name: saved.GetMeta().GetName()}] = name
	}
	for i := range st.Images.InProject() {
		// Servers compute both digests. A user chooses an image's name and source, so those prove nothing.
		same := i.GetSha256() == saved.GetSha256() || i.GetSourceDigest() == "sha256:"+saved.GetSha256()
		if same && i.GetSourceFormat() == saved.GetSourceFormat() && !i.GetRemoving() {
			use(i.GetMeta().GetId(), i.GetMeta().GetName())
			return nil
		}
	}
	id, name := catalog.NewID(), saved.GetMeta().GetName()
	if catalog.Named(&st.Images, name) != nil {
		name = withSuffix(name, shortHash(id))
	}
	use(id, name)
	blob, err := r.repo.OpenBlob(ctx, r.blob(saved.GetMeta().GetName(), record.ItemImage))
	if err := cmp.Or(r.targetError(err), ops.CheckName(catalog.KindImage, name), ops.CheckStorageQuota(st, saved.GetSizeBytes())); err != nil {
		return err
	}
	staged, err := r.Images.Import(ctx, id, image.Request{
		Data: blob.Reader(ctx), Size: blob.Size(), Format: image.Format(saved.GetSourceFormat()), Name: name, Architectures: saved.GetArchitectures(),
	}, func(image.Progress) {})
	if err != nil {
		return fmt.Errorf("restore image %s: %w", name, err)
	}
	staged.App.Tags = nil // An old image must not take the tags of a newer one.
	return imageops.RecordImage(ctx, r.Parts, id, &argonv1.ImportImageRequest_Header{Name: name, Source: "backup " + r.backup.GetId(), Automatic: saved.GetAutomatic()}, staged)
}

// createSecret makes a secret's saved value available. If the secret has changed since, the value gets
// another name, because the restored data may depend on it, and other apps on the current one.
func (r *restorer) createSecret(ctx context.Context, st *catalog.State, saved *argonv1.BackupSecret) error {
	original := saved.GetMeta().GetName()
	for _, name := range []string{original, withSuffix(original, shortHash(r.backup.GetId()))} {
		if r.names[ops.Resource{Kind: catalog.KindSecret, Name: original}] = name; name != original {
			r.notef("secret %s has changed since the backup, so the workload gets the saved value from secret %s", original, name)
		}
		s := catalog.Named(&st.Secrets, name)
		if s == nil {
			req := &argonv1.SetSecretRequest{Name: name, Value: saved.GetValue(), AllowEmpty: true}
			if name == original {
				req.Labels = saved.GetMeta().GetLabels()
			}
			_, err := secretops.Secrets{Parts: r.Parts}.SetSecret(ctx, req)
			return err
		}
		if value, err := r.Secrets.Open(ctx, s, secret.Latest(s)); err == nil && bytes.Equal(value, saved.GetValue()) {
			return nil
		}
	}
	return ops.Errorf(ops.ReasonExists, "secret %s and its restored copy both have other values: remove the copy", original)
}

// pendingRule is a firewall rule or a floating IP that has not been created yet.
type pendingRule struct {
	project string
	// saved refers to networks and machines by name.
	saved catalog.Record
	err   error
}

// addRule queues a firewall rule or a floating IP. The caller must hold r.shared.
func (r *restorer) addRule(project string, saved catalog.Record) {
	names := map[string]string{}
	for _, n := range r.definition.GetNetworks() {
		names[n.GetMeta().GetId()] = n.GetMeta().GetName()
	}
	for _, m := range r.definition.GetMachines() {
		names[m.GetId()] = m.GetName()
	}
	if r.to.GetKind() == catalog.KindMachine {
		names[r.definition.GetMachine().GetMeta().GetId()] = r.to.GetName()
	}
	saved = proto.CloneOf(saved)
	apply.Rename(saved, func(ref apply.Reference) string { return cmp.Or(names[ref.Name], ref.Name) })
	r.rules = append(r.rules, pendingRule{project: project, saved: saved})
}

// createRules creates the pending rules whose machines exist.
func (r *restoreJob) createRules(ctx context.Context) {
	r.shared.Lock()
	defer r.shared.Unlock()
	r.createRulesLocked(ctx)
}

func (r *restoreJob) createRulesLocked(ctx context.Context) {
	if r.spec.GetRestricted() {
		ctx = ops.WithCaller(ctx, ops.Caller{})
	}
	for i, rule := range r.rules {
		switch ctx := ops.WithProject(ctx, rule.project); saved := rule.saved.(type) {
		case *argonv1.FirewallRule:
			_, r.rules[i].err = networkops.Firewall{Parts: r.Parts}.CreateFirewallRule(ctx, &argonv1.CreateFirewallRuleRequest{Name: saved.GetMeta().GetName(), Spec: saved.GetSpec()})
		case *argonv1.FloatingIP:
			_, r.rules[i].err = networkops.FloatingIPs{Parts: r.Parts}.CreateFloatingIP(ctx, &argonv1.CreateFloatingIPRequest{Name: saved.GetMeta().GetName(), Spec: saved.GetSpec()})
		}
	}
	r.rules = slices.DeleteFunc(r.rules, func(rule pendingRule) bool { return rule.err == nil || reasonOf(rule.err) == ops.ReasonExists })
}

// finishRules gives the controller time to create the instances of apps, and reports the rules that
// still cannot be created.
func (r *restoreJob) finishRules(ctx context.Context) {
	for deadline := time.Now().Add(ruleTimeout); len(r.rules) > 0 && time.Now().Before(deadline) && backoff.Sleep(ctx, reportInterval) == nil; {
		r.createRules(ctx)
	}
	for _, rule := range r.rules {
		r.warnf("firewall rule or floating IP %s was not restored: %v", record.QualifiedName(rule.saved.(record.Named)), rule.err)
	}
}
