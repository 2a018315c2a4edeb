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

// describeViolation adds the example of a top-level field to the message, because a pattern alone is hard to read.
func describeViolation(spec proto.Message, v *protovalidate.Violation) string {
	path := v.Proto.GetField().GetElements()
	if len(path) != 1 || !path[0].HasFieldNumber() { // A oneof has no number.
		return v.String()
	}
	field := spec.ProtoReflect().Descriptor().Fields().ByTextName(path[0].GetFieldName())
	rules := proto.GetExtension(field.Options(), validate.E_Field).(*validate.FieldRules)
	if examples := cmp.Or(rules.GetRepeated().GetItems(), rules).GetString().GetExample(); len(examples) > 0 {
		return fmt.Sprintf("%s (want a value such as %s)", v, examples[0])
	}
	return v.String()
}
