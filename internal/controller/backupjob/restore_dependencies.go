package backupjob

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/images"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/secrets"
)

// This file creates the networks, images and secrets that a workload needs. It never changes an
// object that something else may use.

func (r *restorer) createDependencies(ctx context.Context) error {
	r.shared <- struct{}{}
	defer func() { <-r.shared }()
	r.names = map[resource.Object]string{}
	if err := r.createProject(ctx); err != nil {
		return err
	}
	d := r.definition
	if err := eachWithState(ctx, r.Env, r.neededNetworks(), r.createNetwork); err != nil {
		return err
	}
	if err := eachWithState(ctx, r.Env, d.GetImages(), r.createImage); err != nil {
		return err
	}
	return eachWithState(ctx, r.Env, d.GetSecrets(), r.createSecret)
}

// withLeftovers adds the dependencies that a failed restore leaves to its error. Other workloads may already use them, so
// they are not removed.
func (r *restorer) withLeftovers(err error) error {
	if len(r.created) == 0 || r.isDrill() {
		return err
	}
	return fmt.Errorf("%w; created for the workload, and kept: %s", err, strings.Join(r.created, ", "))
}

// noteCreation records a dependency for withLeftovers, unless its creation has failed. It returns err.
func (r *restorer) noteCreation(kind, name string, err error) error {
	if err == nil {
		r.created = append(r.created, resource.Object{Kind: kind, Name: name}.String())
	}
	return err
}

// eachWithState calls create for each record, with a state that shows the results of the earlier calls.
func eachWithState[R any](
	ctx context.Context, env *resource.Env, records []R, create func(context.Context, *catalog.State, R) error,
) error {
	for _, saved := range records {
		st, err := env.CurrentState(ctx)
		if err == nil {
			err = create(ctx, st, saved)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (r *restorer) neededNetworks() []*catalogv1.Network {
	list := slices.Clone(r.definition.GetNetworks())
	switch {
	case r.options.GetNetwork() != "":
		return nil
	case r.isDrill() && r.to.GetKind() == catalog.KindMachine: // for user-mode NICs
		return append(list, &catalogv1.Network{Meta: &argonv1.Meta{Name: record.DefaultNetwork}})
	}
	return list
}

// findNetwork returns the saved network if the project can use it, and otherwise its namesake or nil.
func findNetwork(st *catalog.State, saved *catalogv1.Network) *catalogv1.Network {
	return cmp.Or(tenancy.Network(st, saved.GetMeta().GetId()), tenancy.Network(st, saved.GetMeta().GetName()))
}

// createNetwork creates a network with its firewall rules, unless the project has one of that name.
func (r *restorer) createNetwork(ctx context.Context, st *catalog.State, saved *catalogv1.Network) (err error) {
	if findNetwork(st, saved) == nil {
		if err := r.noteCreation(catalog.KindNetwork, saved.GetMeta().GetName(), r.newNetwork(ctx, saved)); err != nil {
			return resource.PrefixError("create a network for the workload", err)
		}
		if st, err = r.CurrentState(ctx); err != nil {
			return err
		}
	}
	n, id, name := findNetwork(st, saved), saved.GetMeta().GetId(), saved.GetMeta().GetName()
	if n.GetMeta().GetId() != id && isIsolated(saved) && !isIsolated(n) {
		return resource.Errorf(resource.ReasonUnsuitable,
			"network %s is isolated in the backup, but not here: choose a network with --network", name)
	}
	r.names[resource.Object{Kind: catalog.KindNetwork, Name: id}] = n.GetMeta().GetId()
	// An earlier attempt may have created the network, but not its rules. A recovery takes the rules from the
	// cluster's configuration.
	if r.spec.GetType() != record.JobRestore || !r.createdDuringJob(n) {
		return nil
	}
	return eachWithState(ctx, r.Env, r.savedRules(saved), r.restoreRule)
}

func isIsolated(n *catalogv1.Network) bool { return n.GetSpec().GetOverlay().GetIsolated() }

func (j *job) createdDuringJob(r record.Named) bool {
	return r.GetMeta().GetCreatedRevision() > j.spec.GetMeta().GetCreatedRevision()
}

// newNetwork creates a network with its former subnets if possible, and otherwise with free ones.
func (r *restorer) newNetwork(ctx context.Context, saved *catalogv1.Network) error {
	name := saved.GetMeta().GetName()
	n := &argonv1.Network{Meta: metaNamed(name, saved), Spec: proto.CloneOf(saved.GetSpec())}
	if r.isDrill() {
		n.Meta.DeletionProtection = false
		n.Spec = &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Isolated: true}}}
	}
	err := r.createResource(ctx, networks.Kind(), n)
	overlay, why := n.GetSpec().GetOverlay(), reasonOf(err)
	if overlay == nil || why != resource.ReasonInUse && why != resource.ReasonNotAllowed {
		return err
	}
	r.notef("network %s gets new subnets, because %s cannot be used", name, strings.Join(overlay.GetSubnets(), " and "))
	overlay.Subnets = nil
	return r.createResource(ctx, networks.Kind(), n)
}

// createImage imports an image from the backup, unless the project has the same one.
func (r *restorer) createImage(ctx context.Context, st *catalog.State, saved *catalogv1.Image) error {
	use := func(id, name string) {
		r.names[resource.Object{Kind: catalog.KindImage, Name: saved.GetMeta().GetId()}] = id
		r.names[resource.Object{Kind: catalog.KindImage, Name: saved.GetMeta().GetName()}] = name
	}
	for i := range st.Images.InProject() {
		// Servers compute both digests. A user chooses an image's name and source, so those prove nothing.
		same := i.GetSha256() == saved.GetSha256() || i.GetSourceDigest() == "sha256:"+saved.GetSha256()
		usable := !i.GetRemoving() && (!i.GetRestricted() || saved.GetRestricted() || r.spec.GetRestricted())
		if same && usable && i.GetSourceFormat() == saved.GetSourceFormat() {
			use(i.GetMeta().GetId(), i.GetMeta().GetName())
			return nil
		}
	}
	id, name := catalog.NewID(), saved.GetMeta().GetName()
	if catalog.Named(&st.Images, name) != nil {
		name = record.WithSuffix(name, shortHash(id))
	}
	use(id, name)
	blob, err := r.repo.OpenBlob(ctx, r.blob(saved.GetMeta().GetName(), record.ItemImage))
	if err := cmp.Or(r.targetError(err), resource.CheckName(catalog.KindImage, name),
		resource.CheckStorageQuota(st, saved.GetSizeBytes())); err != nil {
		return err
	}
	staged, err := r.Images.Import(ctx, id, image.Request{
		Data: blob.Reader(ctx), Size: blob.Size(), Format: image.Format(saved.GetSourceFormat()), Name: name,
		Architectures: saved.GetArchitectures(),
	}, func(image.Progress) {})
	if err != nil {
		return fmt.Errorf("restore image %s: %w", name, err)
	}
	staged.App.Tags = nil // An old image must not take the tags of a newer one.
	err = images.RecordImage(ctx, r.Env, id, &argonv1.ImportImageRequest_Header{
		Name: name, Source: "backup " + r.backup.GetId(),
		Automatic: saved.GetAutomatic() && !saved.GetMeta().GetDeletionProtection(),
	}, staged, saved.GetRestricted())
	return r.noteCreation(catalog.KindImage, name, err)
}

// createSecret makes a secret's saved value available. If the secret has changed since, the value gets
// another name, because the restored data may depend on it, and other apps on the current one.
func (r *restorer) createSecret(ctx context.Context, st *catalog.State, saved *catalogv1.BackupSecret) error {
	original := saved.GetMeta().GetName()
	for _, name := range []string{original, record.WithSuffix(original, shortHash(r.backup.GetId()))} {
		if r.names[resource.Object{Kind: catalog.KindSecret, Name: original}] = name; name != original {
			r.notef("secret %s has changed since the backup, so the workload gets the saved value from secret %s", original, name)
		}
		s := catalog.Named(&st.Secrets, name)
		if s == nil {
			meta := &argonv1.Meta{Name: name}
			if name == original {
				meta.Labels = saved.GetMeta().GetLabels()
			}
			return r.noteCreation(catalog.KindSecret, name, r.createResource(ctx, secrets.Kind(), secrets.New(meta, saved.GetValue())))
		}
		if value, err := r.Secrets.Open(ctx, s, secret.Latest(s)); err == nil && bytes.Equal(value, saved.GetValue()) {
			return nil
		}
	}
	return resource.Errorf(resource.ReasonExists, "secret %s and its restored copy both have other values: remove the copy", original)
}
