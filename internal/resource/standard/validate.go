package standard

import (
	"cmp"
	"errors"
	"fmt"

	"buf.build/gen/go/bufbuild/protovalidate/protocolbuffers/go/buf/validate"
	"buf.build/go/protovalidate"
	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
)

// Validate checks the rules that depend on nothing but a record's spec.
func Validate(k Kind, r schema.Object) error {
	if !schema.Spec(r).ProtoReflect().IsValid() {
		return nil // The record stores its spec in another form.
	}
	// A request has already passed these limits, but a merged or a restored spec has not.
	if err := fieldlimit.Check(schema.Spec(r)); err != nil {
		return err
	}
	err := protovalidate.Validate(schema.Spec(r), protovalidate.WithFailFast())
	if invalid, ok := errors.AsType[*protovalidate.ValidationError](err); ok {
		return errors.New(describeViolation(schema.Spec(r), invalid.Violations[0]))
	} else if err != nil {
		return err
	}
	return k.validate(r)
}

// describeViolation adds the field's example to the message, because a pattern alone is hard to read.
func describeViolation(spec proto.Message, v *protovalidate.Violation) string {
	var rules *validate.FieldRules
	parent := spec.ProtoReflect().Descriptor()
	for _, element := range v.Proto.GetField().GetElements() {
		if field := parent.Fields().ByTextName(element.GetFieldName()); field != nil { // The last may be a oneof.
			parent, rules = field.Message(), proto.GetExtension(field.Options(), validate.E_Field).(*validate.FieldRules)
		}
	}
	if examples := cmp.Or(rules.GetRepeated().GetItems(), rules).GetString().GetExample(); len(examples) > 0 {
		return fmt.Sprintf("%s (want a value such as %s)", v, examples[0])
	}
	return v.String()
}
