package provider

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/terraform/internal/attribute"
)

// pendingLabel marks a resource from its creation until Terraform records it. Its value identifies the configuration.
// If Terraform is killed meanwhile, the next apply of that configuration adopts the resource.
const pendingLabel = "terraform.pending"

func (o operation) decode(config attribute.Object) (schema.Object, error) {
	r := o.empty()
	return r, cmp.Or(o.Decode(o.meta, config, r.GetMeta().ProtoReflect()), o.Decode(o.spec, config, schema.Spec(r).ProtoReflect()))
}

// committing returns a context for a write whose result Terraform must learn even if the user interrupts it.
func committing(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), 2*retryTimeout)
}

// create creates a resource and waits until it is ready. It returns the resource if it exists, even with an error.
func (o operation) create(ctx context.Context, config attribute.Object) (schema.Object, error) {
	if o.source != nil {
		return o.createImage(ctx, config)
	}
	r, err := o.decode(config)
	if err != nil {
		return nil, err
	}
	r, warnings, err := o.createOrAdopt(ctx, r)
	if err != nil {
		return nil, err
	}
	o.warn(r, warnings...)
	r, notReady := o.awaitReady(ctx, r, warnings)

	ctx, cancel := committing(ctx)
	defer cancel()
	key := o.empty()
	key.GetMeta().Id, key.GetMeta().Name = r.GetMeta().GetId(), r.GetMeta().GetName()
	mask := &fieldmaskpb.FieldMask{Paths: []string{schema.LabelPath(pendingLabel)}}
	req := &argonv1.UpdateResourceRequest{Resource: schema.Wrap(key), UpdateMask: mask, RequestId: rand.Text()}
	if _, err := o.Resources.UpdateResource(ctx, req); err != nil {
		o.warn(r, "The next apply will remove the label "+pendingLabel+": "+err.Error())
	}
	return r, notReady
}

func (o operation) createOrAdopt(ctx context.Context, r schema.Object) (_ schema.Object, warnings []string, _ error) {
	if err := ctx.Err(); err != nil {
		return nil, nil, err
	}
	ctx, cancel := committing(ctx)
	defer cancel()
	mark := fmt.Sprintf("%.8x", sha256.Sum256(fmt.Append(nil, o.merged(r, attribute.Encode)))) // This omits the secrets.
	proto.Merge(r.GetMeta(), &argonv1.Meta{Labels: map[string]string{pendingLabel: mark}})
	res, err := o.Resources.CreateResource(ctx, &argonv1.CreateResourceRequest{Resource: schema.Wrap(r), RequestId: rand.Text()})
	if !is(err, argonv1.ErrorReason_ERROR_REASON_EXISTS) {
		return schema.Unwrap(res.GetResource()), res.GetWarnings(), err
	}
	switch existing, _ := o.get(ctx, o.GetName(), r.GetMeta().GetName()); {
	case existing == nil:
		return nil, nil, err
	case existing.GetMeta().GetLabels()[pendingLabel] != mark:
		return nil, nil, fmt.Errorf("%w: import it, or choose another name", err)
	default:
		return existing, nil, nil
	}
}

// updateRequest returns the request that makes a resource match its configuration, or nil if none is needed.
func (o operation) updateRequest(config, prior attribute.Object, now schema.Object) (*argonv1.UpdateResourceRequest, error) {
	r, withSecrets := o.empty(), config[keySecretsVersion] != prior[keySecretsVersion]
	for _, a := range o.spec {
		withSecrets = withSecrets || schema.NamesSecret(a.Field) && config[a.Name] != nil && config[a.Name] != prior[a.Name]
	}
	meta, invalidMeta := o.Update(o.meta, config, now.GetMeta().ProtoReflect(), r.GetMeta().ProtoReflect(), false)
	spec, invalidSpec := o.Update(o.spec, config, schema.Spec(now).ProtoReflect(), schema.Spec(r).ProtoReflect(), withSecrets)
	if err := cmp.Or(invalidMeta, invalidSpec); err != nil || len(meta)+len(spec) == 0 {
		return nil, err
	}
	// The labels keep the mask from being empty, which would select all populated fields.
	paths := slices.DeleteFunc(slices.Concat(meta, spec), func(path string) bool { return !schema.IsWritable(path) })
	mask := &fieldmaskpb.FieldMask{Paths: append(paths, schema.LabelsPath)}
	req := &argonv1.UpdateResourceRequest{Resource: schema.Wrap(r), UpdateMask: mask, NewName: r.GetMeta().GetName()}
	r.GetMeta().Id, r.GetMeta().Name = now.GetMeta().GetId(), now.GetMeta().GetName()
	return req, nil
}

// update is like create, for an existing resource.
func (o operation) update(ctx context.Context, config, prior attribute.Object) (schema.Object, error) {
	now, err := o.current(ctx, prior)
	if now == nil {
		return nil, cmp.Or(err, errDeleted)
	}
	req, err := o.updateRequest(config, prior, now)
	if err != nil {
		return nil, err
	}
	if req == nil {
		return now, nil
	}
	req.RequestId = rand.Text()
	res, err := o.Resources.UpdateResource(ctx, req)
	if err != nil {
		return nil, err
	}
	r := schema.Unwrap(res.GetResource())
	o.warn(r, res.GetWarnings()...)
	o.warnOfRestart(r, res)
	if proto.Equal(schema.Spec(r), schema.Spec(now)) {
		return r, nil // A new label must not fail because the workload has.
	}
	return o.awaitReady(ctx, r, res.GetWarnings())
}

func (o operation) warnOfRestart(r schema.Object, res *argonv1.UpdateResourceResponse) {
	for _, change := range res.GetPendingRestart() {
		o.warn(r, "Pending until the next start: "+change)
	}
}

// delete destroys a resource with its data, and waits until it is gone.
func (o operation) delete(ctx context.Context, prior attribute.Object) error {
	r, err := o.current(ctx, prior)
	if r == nil {
		return err
	}
	res, err := o.Resources.DeleteResource(ctx, &argonv1.DeleteResourceRequest{
		Kind: o.GetName(), Name: r.GetMeta().GetName(), RequestId: rand.Text(), Force: true, AcceptLoss: true,
	})
	if err != nil && !is(err, argonv1.ErrorReason_ERROR_REASON_NOT_FOUND, argonv1.ErrorReason_ERROR_REASON_BEING_REMOVED) {
		return err
	}
	if kept := res.GetKeptVolumes(); len(kept) > 0 {
		o.warn(r, "These volumes remain, unless Terraform manages them: "+strings.Join(kept, ", "))
	}
	for {
		if r, err := o.current(ctx, prior); r == nil {
			return err
		}
		if err := pause(ctx); err != nil {
			return fmt.Errorf("its cleanup has not finished, perhaps because a server is down: %w", err)
		}
	}
}
