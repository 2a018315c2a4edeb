package provider

import (
	"context"
	"errors"
	"reflect"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework-timeouts/resource/timeouts"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	tfschema "github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/terraform/internal/attribute"
)

// importedKey is the key of attribute.Planner.Imported in the private state.
const importedKey = "imported"

// managed is a Terraform resource.
type managed struct{ *kind }

func (m managed) Metadata(_ context.Context, _ resource.MetadataRequest, res *resource.MetadataResponse) {
	res.TypeName = m.typeName()
}

func (m managed) Schema(ctx context.Context, _ resource.SchemaRequest, res *resource.SchemaResponse) {
	attributes := append(m.inputs(), m.status).Schema()
	attributes[keyID] = tfschema.StringAttribute{Computed: true, Description: "The ID, which stays the same after a rename."}
	if m.inProject() {
		attributes[keyProject] = tfschema.StringAttribute{
			Optional: true, Computed: true, Description: "The default is the provider's project. **A change replaces the resource.**",
		}
	}
	if m.spec.Contains(func(a *attribute.Attribute) bool { return a.Secret && !a.CreateOnly }) {
		attributes[keySecretsVersion] = tfschema.StringAttribute{
			Optional: true, Description: "Change this value to send the write-only attributes again. A plan cannot see their changes.",
		}
	}
	res.Schema = tfschema.Schema{
		Description: m.description(), Attributes: attributes,
		Blocks: map[string]tfschema.Block{keyTimeouts: timeouts.Block(ctx, timeouts.Opts{Create: true, Update: true, Delete: true})},
	}
}

func (m managed) Read(ctx context.Context, req resource.ReadRequest, res *resource.ReadResponse) {
	prior := objectOf(req.State.Raw)
	m.run(ctx, "read", prior, &res.Diagnostics, func(ctx context.Context, o operation) error {
		r, err := o.refreshed(ctx, prior)
		if err != nil {
			return err
		}
		if r == nil {
			res.State.RemoveResource(ctx)
			return nil
		}
		state := o.merged(r, func(l attribute.List, m protoreflect.Message) attribute.Object { return o.Refresh(l, prior, m) })
		carry(state, prior, keyProject, keySecretsVersion, keyTimeouts)
		o.hideAdjustments(ctx, state, prior, r)
		res.State.Raw = attribute.ToTerraform(req.State.Raw.Type(), state)
		return nil
	})
}

// hideAdjustments keeps each prior value that would lead to the present one if it were applied again. For example, the cluster
// adds the volumes of an app's image, keeps the order of ports, and treats the size of a machine's disk as a minimum.
func (o operation) hideAdjustments(ctx context.Context, state, prior attribute.Object, now schema.Object) {
	for _, a := range o.spec {
		if prior[a.Name] == nil || reflect.DeepEqual(prior[a.Name], state[a.Name]) {
			continue
		}
		r := schema.Fill(o.empty(), now.GetMeta(), schema.Spec(o.empty()))
		paths, err := o.Update(attribute.List{a}, prior, schema.Spec(now).ProtoReflect(), schema.Spec(r).ProtoReflect(), false)
		if err != nil || len(paths) == 0 {
			continue
		}
		req := &argonv1.UpdateResourceRequest{Resource: schema.Wrap(r), UpdateMask: &fieldmaskpb.FieldMask{Paths: paths}, ValidateOnly: true}
		if res, err := o.Resources.UpdateResource(ctx, req); err == nil && schema.EqualAt(now, schema.Unwrap(res.GetResource()), a.Path) {
			state[a.Name] = prior[a.Name]
		}
	}
}

// ImportState accepts NAME, and PROJECT/NAME for the kinds that belong to a project.
func (m managed) ImportState(ctx context.Context, req resource.ImportStateRequest, res *resource.ImportStateResponse) {
	key := attribute.Object{keyName: req.ID}
	if project, name, ok := strings.Cut(req.ID, "/"); ok && m.inProject() {
		key[keyProject], key[keyName] = project, name
	}
	m.run(ctx, "read", key, &res.Diagnostics, func(ctx context.Context, o operation) error {
		r, err := o.named(ctx, key)
		if err != nil {
			return err
		}
		state := o.merged(r, attribute.Import)
		o.setProject(state, key)
		for _, a := range o.spec { // Only the status shows that a machine has cloud-init data.
			if f, _ := schema.At(r, "status."+a.Name); a.CreateOnly && a.Children != nil && f != nil && schema.HasAt(r, "status."+a.Name) {
				state[a.Name] = attribute.Import(a.Children, schema.Spec(r).ProtoReflect().Get(a.Field).Message())
			}
		}
		res.State.Raw = attribute.ToTerraform(res.State.Raw.Type(), state)
		res.Diagnostics.Append(res.Private.SetKey(ctx, importedKey, []byte("true"))...)
		return nil
	})
}

// named returns the resource with the name in key, which must exist.
func (o operation) named(ctx context.Context, key attribute.Object) (schema.Object, error) {
	res, err := o.Resources.GetResource(ctx, &argonv1.GetResourceRequest{Kind: o.GetName(), Name: text(key, keyName)})
	return schema.Unwrap(res.GetResource()), err
}

// setProject sets the project to the first one that the sources name, or else to the provider's.
func (k *kind) setProject(to attribute.Object, sources ...attribute.Object) {
	for _, from := range append(sources, attribute.Object{keyProject: k.cluster.options.Project}) {
		if from[keyProject] != nil && k.inProject() {
			to[keyProject] = from[keyProject]
			return
		}
	}
}

func (m managed) Create(ctx context.Context, req resource.CreateRequest, res *resource.CreateResponse) {
	config, plan := objectOf(req.Config.Raw), objectOf(req.Plan.Raw)
	m.run(ctx, "create", plan, &res.Diagnostics, func(ctx context.Context, o operation) error {
		r, err := o.create(ctx, config)
		if r != nil { // After an error, Terraform tracks the resource as tainted.
			res.State.Raw = attribute.ToTerraform(req.Plan.Raw.Type(), attribute.Resolve(plan, o.merged(r, attribute.Encode)))
		}
		return err
	})
}

func (m managed) Update(ctx context.Context, req resource.UpdateRequest, res *resource.UpdateResponse) {
	config, plan, prior := objectOf(req.Config.Raw), objectOf(req.Plan.Raw), objectOf(req.State.Raw)
	m.run(ctx, "update", plan, &res.Diagnostics, func(ctx context.Context, o operation) error {
		// The plan obeys ignore_changes, and the configuration does not. An unknown value is an omitted one.
		known, _ := attribute.Resolve(plan, nil).(attribute.Object)
		r, err := o.update(ctx, o.spec.WithSecrets(known, config), prior)
		if r != nil {
			res.State.Raw = attribute.ToTerraform(req.Plan.Raw.Type(), attribute.Resolve(plan, o.merged(r, attribute.Encode)))
		}
		return err
	})
}

func (m managed) Delete(ctx context.Context, req resource.DeleteRequest, res *resource.DeleteResponse) {
	prior := objectOf(req.State.Raw)
	m.run(ctx, "delete", prior, &res.Diagnostics, func(ctx context.Context, o operation) error { return o.delete(ctx, prior) })
}

var errProtected = errors.New("the plan would destroy it: first apply deletion_protection = false")
