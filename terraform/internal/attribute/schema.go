package attribute

import (
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/attr"
	tfschema "github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/types"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
)

// Schema returns the declarations of the attributes.
func (l List) Schema() map[string]tfschema.Attribute {
	all := map[string]tfschema.Attribute{}
	for _, a := range l {
		all[a.Name] = a.declare()
	}
	return all
}

// AsOutputs returns the attributes of a data source, which has no secrets and accepts no values.
func (l List) AsOutputs() (outputs List) {
	for _, a := range l {
		if !a.Secret && !schema.NamesSecret(a.Field) {
			outputs = append(outputs, &Attribute{
				Name: a.Name, Description: a.Description, Field: a.Field, Children: a.Children.AsOutputs(), Output: true,
			})
		}
	}
	return outputs
}

func (a *Attribute) declare() tfschema.Attribute {
	optional, computed, text := !a.Output && !a.Required, a.computed(), a.help()
	switch f := a.Field; {
	case isObject(f) && f.IsList():
		object := tfschema.NestedAttributeObject{Attributes: a.Children.Schema()}
		return tfschema.ListNestedAttribute{NestedObject: object, Optional: optional, Computed: computed, Description: text}
	case isObject(f):
		return tfschema.SingleNestedAttribute{Attributes: a.Children.Schema(), Optional: optional, Computed: computed, Description: text}
	case f.IsMap():
		return tfschema.MapAttribute{ElementType: a.typeOf(f.MapValue()), Optional: optional, Computed: computed, Description: text}
	case f.IsList():
		return tfschema.ListAttribute{
			ElementType: a.typeOf(f), Optional: optional, Computed: computed, WriteOnly: a.Secret, Sensitive: a.Secret, Description: text,
		}
	case a.typeOf(f).Equal(types.BoolType):
		return tfschema.BoolAttribute{Optional: optional, Computed: computed, Description: text}
	case a.typeOf(f).Equal(types.NumberType):
		return tfschema.NumberAttribute{Optional: optional, Computed: computed, Description: text}
	}
	return tfschema.StringAttribute{
		Required: a.Required, Optional: optional, Computed: computed, WriteOnly: a.Secret, Sensitive: a.Secret, Description: text,
	}
}

// typeOf returns the type of a single value.
func (a *Attribute) typeOf(f protoreflect.FieldDescriptor) attr.Type {
	switch kind := f.Kind(); {
	case kind == protoreflect.BoolKind:
		return types.BoolType
	case a.isSize(), f.Enum() != nil, f.Message() != nil, kind == protoreflect.StringKind, kind == protoreflect.BytesKind:
		return types.StringType
	}
	return types.NumberType
}

// help returns the description, followed by the rules that the schema declares.
func (a *Attribute) help() string {
	sentences := []string{a.Description}
	add := func(applies bool, sentence string) {
		if applies {
			sentences = append(sentences, sentence)
		}
	}
	if e := a.Field.Enum(); e != nil {
		add(true, "One of `"+strings.Join(words(e), "`, `")+"`.")
	}
	if !a.Output {
		add(a.isSize(), "A size such as `512MiB`.")
		add(a.Field.Message() != nil && !a.Field.IsMap() && !isObject(a.Field), "A duration such as `1m30s`.")
		add(schema.RefersTo(a.Field) != nil, "Refers to a resource of the kind `"+schema.RefersTo(a.Field).GetKind()+"`.")
		add(schema.NeedsStop(a.Field), "Can change only while the workload is stopped.")
		add(a.CreateOnly && !a.replaces(), "Applies only to a new resource.")
		add(a.replaces() && !isObject(a.Field), "**A change replaces the resource.**")
	}
	return strings.TrimSpace(strings.Join(sentences, " "))
}
