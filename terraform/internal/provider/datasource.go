package provider

import (
	"context"
	"slices"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	tfschema "github.com/hashicorp/terraform-plugin-framework/datasource/schema"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/terraform/internal/attribute"
)

// dataSource reads a resource by its name.
type dataSource struct{ *kind }

func (d dataSource) Metadata(_ context.Context, _ datasource.MetadataRequest, res *datasource.MetadataResponse) {
	res.TypeName = d.typeName()
}

func (d dataSource) Schema(_ context.Context, _ datasource.SchemaRequest, res *datasource.SchemaResponse) {
	attributes := map[string]tfschema.Attribute{keyID: tfschema.StringAttribute{Computed: true}}
	for name, a := range slices.Concat(d.meta, d.spec, attribute.List{d.status}).AsOutputs().Schema() {
		attributes[name] = a
	}
	attributes[keyName] = tfschema.StringAttribute{Required: true}
	if d.inProject() {
		attributes[keyProject] = tfschema.StringAttribute{Optional: true, Computed: true, Description: "The default is the provider's project."}
	}
	res.Schema = tfschema.Schema{Description: d.description(), Attributes: attributes}
}

func (d dataSource) Read(ctx context.Context, req datasource.ReadRequest, res *datasource.ReadResponse) {
	config := objectOf(req.Config.Raw)
	d.run(ctx, "read", config, &res.Diagnostics, func(ctx context.Context, o operation) error {
		r, err := o.named(ctx, config)
		if err != nil {
			return err
		}
		state := o.merged(r, func(l attribute.List, m protoreflect.Message) attribute.Object {
			return attribute.Encode(l.AsOutputs(), m)
		})
		o.setProject(state, config)
		res.State.Raw = attribute.ToTerraform(req.Config.Raw.Type(), state)
		return nil
	})
}
