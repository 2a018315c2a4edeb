package provider

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"

	"connectrpc.com/connect"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/terraform/internal/attribute"
)

// ModifyPlan replaces Terraform's proposal, and tries the change in a dry run.
func (m managed) ModifyPlan(ctx context.Context, req resource.ModifyPlanRequest, res *resource.ModifyPlanResponse) {
	config, prior := objectOf(req.Config.Raw), objectOf(req.State.Raw)
	imported, _ := req.Private.GetKey(ctx, importedKey) // It fails only for an invalid key.
	key := attribute.Object{keyName: cmp.Or(text(config, keyName), text(prior, keyName))}
	m.setProject(key, prior, config)
	m.run(ctx, "plan", key, &res.Diagnostics, func(ctx context.Context, o operation) (err error) {
		p := planning{o, attribute.Planner{Codec: o.Codec, Imported: imported != nil}, config, prior}
		if res.RequiresReplace, err = p.replacements(ctx); err != nil {
			return err
		}
		var plan attribute.Object
		switch destroys := config == nil || len(res.RequiresReplace) > 0; {
		case destroys && prior[keyProtection] == true:
			return errProtected
		case config == nil:
			return nil
		case prior == nil:
			plan, err = p.plan(nil, attribute.Unknown{}), p.tryCreation(ctx)
		case destroys: // Terraform now plans the creation of the replacement.
			plan = p.plan(nil, attribute.Unknown{})
		default:
			plan, err = p.planUpdate(ctx)
		}
		if err == nil {
			res.Plan.Raw = attribute.ToTerraform(req.Plan.Raw.Type(), plan)
		}
		return err
	})
	if len(res.RequiresReplace) > 0 && !res.Diagnostics.HasError() {
		m.setProject(key, config)
		m.run(ctx, "plan", key, &res.Diagnostics, func(ctx context.Context, o operation) error {
			return planning{operation: o, config: config}.tryReplacement(ctx)
		})
	}
}

// planning plans the change of one resource. prior is nil for a creation, and config is nil for a deletion.
type planning struct {
	operation

	planner       attribute.Planner
	config, prior attribute.Object
}

func (p planning) replacements(ctx context.Context) (paths path.Paths, _ error) {
	if p.config == nil || p.prior == nil {
		return nil, nil
	}
	if project := p.config[keyProject]; project != nil && project != p.prior[keyProject] {
		return path.Paths{path.Root(keyProject)}, nil
	}
	for _, a := range p.inputs() {
		changed := p.planner.Replacements(attribute.List{a}, attribute.Versions{Config: p.config, Prior: p.prior}, path.Empty())
		if len(changed) == 0 {
			continue
		}
		if spared, err := p.spares(ctx, a); err != nil {
			return nil, err
		} else if !spared {
			paths = append(paths, changed...)
		}
	}
	return paths, nil
}

// spares reports whether the change of an attribute needs no replacement after all. Either the resource has the new value
// already, or it holds data and the change may be the rename of a resource to which it refers.
func (p planning) spares(ctx context.Context, a *attribute.Attribute) (bool, error) {
	config, target := p.config[a.Name], schema.Kind(schema.RefersTo(a.Field).GetKind())
	if a.Immutable && slices.Contains(p.spec, a) && a.Children == nil {
		if now, err := p.current(ctx, p.prior); err != nil || now != nil && p.Satisfies(a, schema.Spec(now).ProtoReflect(), config) {
			return true, err
		}
	}
	names := []string{text(p.prior, a.Name), text(p.config, a.Name)}
	if !p.GetDocuments().GetHoldsData() || !target.GetRenamable() || slices.Contains(names, "") {
		return false, nil
	}
	for _, name := range names {
		if r, err := p.get(ctx, target.GetName(), p.NameOf(target.GetName(), name)); r == nil {
			return true, err
		}
	}
	return false, nil
}

// plan returns the planned state. See attribute.Versions for the arguments.
func (p planning) plan(now, next attribute.Value) attribute.Object {
	versions := attribute.Versions{Config: p.config, Now: now, Next: next}
	if p.prior != nil {
		versions.Prior = p.prior
	}
	plan := p.planner.Plan(p.inputs(), versions)
	p.setProject(plan, p.config, p.prior)
	carry(plan, p.config, keySecretsVersion, keyTimeouts)
	carry(plan, p.prior, keyID, p.status.Name)
	if reflect.DeepEqual(plan, p.prior) {
		return plan
	}
	if !p.planner.ExactReferences { // Terraform will plan this change again, perhaps after a rename.
		p.planner.ExactReferences = true
		return p.plan(now, next)
	}
	if plan[p.status.Name] = (attribute.Unknown{}); p.prior == nil {
		plan[keyID] = attribute.Unknown{}
	}
	return plan
}

func (p planning) tryCreation(ctx context.Context) error {
	if attribute.HasUnknown(p.config) || p.source != nil {
		return nil
	}
	r, err := p.decode(p.config)
	if err != nil {
		return err
	}
	req := &argonv1.CreateResourceRequest{Resource: schema.Wrap(r), ValidateOnly: true}
	if _, err = p.Resources.CreateResource(ctx, req); !is(err, argonv1.ErrorReason_ERROR_REASON_EXISTS) {
		return certain(err)
	}
	return p.tryReplacement(ctx) // A user can force a replacement, which ModifyPlan cannot recognize.
}

// tryReplacement checks a creation before the resource's predecessor is destroyed. It omits the values that are still unknown.
func (p planning) tryReplacement(ctx context.Context) error {
	known, _ := attribute.Resolve(p.config, nil).(attribute.Object)
	r, err := p.decode(known)
	if err != nil || p.source != nil {
		return nil // The plan of the creation reports an invalid value.
	}
	name := otherName(cmp.Or(r.GetMeta().GetName(), "unknown"))
	r.GetMeta().Name = name
	_, err = p.Resources.CreateResource(ctx, &argonv1.CreateResourceRequest{Resource: schema.Wrap(r), ValidateOnly: true})
	losesData := p.GetDocuments().GetHoldsData() || p.GetDocuments().GetOwnsVolumes()
	switch missing := is(err, argonv1.ErrorReason_ERROR_REASON_NOT_FOUND); {
	case missing && losesData:
		return fmt.Errorf("the replacement would destroy data, and might then fail: first create the missing resource: %w", err)
	case certain(err) != nil && !attribute.HasUnknown(p.config):
		return fmt.Errorf("try the replacement under the name %s: %w", name, err)
	}
	return nil
}

// otherName returns a name of the same form.
func otherName(name string) string {
	if name[0] == 'x' {
		return "y" + name[1:]
	}
	return "x" + name[1:]
}

// certain returns the error of a dry run if no other change in the plan can remove its cause, as a larger quota could.
func certain(err error) error {
	if is(err, argonv1.ErrorReason_ERROR_REASON_INVALID, argonv1.ErrorReason_ERROR_REASON_RUNNING) || !connect.IsWireError(err) {
		return err
	}
	return nil
}

func (p planning) planUpdate(ctx context.Context) (attribute.Object, error) {
	now, err := p.current(ctx, p.prior)
	if err != nil || now == nil || attribute.HasUnknown(p.config) {
		return p.plan(nil, attribute.Unknown{}), err
	}
	if p.spec.Contains(p.changesFirstServer) {
		p.warn(now, "The machine does not move, because `on` applies only to its first start. Use `argon machine migrate`.")
	}
	req, err := p.updateRequest(p.config, p.prior, now)
	if err != nil {
		return nil, err
	}
	unchanged := p.plan(nil, nil)
	if req == nil {
		return unchanged, nil
	}
	req.ValidateOnly = true
	res, err := p.Resources.UpdateResource(ctx, req)
	switch {
	case err == nil:
		p.warnOfRestart(now, res)
		return p.plan(p.merged(now, attribute.Encode), p.merged(schema.Unwrap(res.GetResource()), attribute.Encode)), nil
	case certain(err) != nil:
		return nil, err
	case reflect.DeepEqual(unchanged, p.prior):
		p.warn(now, "The plan ignores the attributes that the configuration omits, because a dry run has failed: "+err.Error())
		return unchanged, nil
	case !is(err, argonv1.ErrorReason_ERROR_REASON_NOT_FOUND): // The plan usually creates what is missing.
		p.warn(now, "The update will fail, unless another change removes the cause: "+err.Error())
	}
	return p.plan(nil, attribute.Unknown{}), nil
}

func (p planning) changesFirstServer(a *attribute.Attribute) bool {
	was, is := text(p.prior, a.Name), text(p.config, a.Name)
	return a.IsFirstServer() && was != "" && is != "" && was != is
}
