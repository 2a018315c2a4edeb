package standard

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"buf.build/go/protovalidate"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/resource"
)

// fieldError is an error about the field at a path of a resource.
type fieldError struct {
	path string
	error
}

func (e fieldError) Unwrap() error { return e.error }

var wordBreak = regexp.MustCompile(`_[a-z]`)

// nameField copies the path of a fieldError in err to the detail of the API error in err.
func nameField(err error) {
	if about, ok := errors.AsType[fieldError](err); ok && resource.DetailOf(err) != nil {
		capitalize := func(s string) string { return strings.ToUpper(s[1:]) }
		resource.DetailOf(err).Field = wordBreak.ReplaceAllStringFunc(about.path, capitalize)
	}
}

// atField returns a fieldError, or nil if err is nil.
func atField(path string, err error) error {
	if err == nil {
		return nil
	}
	return fieldError{path, err}
}

// Validate checks the rules that depend on nothing but a record's spec.
func Validate(k Kind, r schema.Object) error {
	if !schema.Spec(r).ProtoReflect().IsValid() {
		return nil // The record stores its spec in another form.
	}
	if err := CheckLimits(schema.Spec(r)); err != nil {
		return err
	}
	return k.validate(r)
}

// CheckLimits checks the limits that the schema declares for a spec.
func CheckLimits(spec proto.Message) error {
	// A request has already passed these limits, but a merged or a restored spec has not.
	if err := fieldlimit.Check(spec); err != nil {
		return err
	}
	err := protovalidate.Validate(spec, protovalidate.WithFailFast(), protovalidate.WithFilter(protovalidate.FilterFunc(isChecked)))
	if invalid, ok := errors.AsType[*protovalidate.ValidationError](err); ok {
		v := invalid.Violations[0]
		return fieldError{schema.SpecPath + "." + protovalidate.FieldPathString(v.Proto.GetField()), errors.New(describeViolation(spec, v))}
	}
	return err
}

// isChecked exempts a duration of 0 that means the same as no duration.
func isChecked(m protoreflect.Message, d protoreflect.Descriptor) bool {
	f, isField := d.(protoreflect.FieldDescriptor)
	return !isField || !m.Has(f) || !schema.IsEmpty(m, f)
}

// describeViolation gives ranges their units, and adds the field's example, because a pattern alone is hard to read.
func describeViolation(spec proto.Message, v *protovalidate.Violation) string {
	var field protoreflect.FieldDescriptor
	parent := spec.ProtoReflect().Descriptor()
	for _, element := range v.Proto.GetField().GetElements() {
		if f := parent.Fields().ByTextName(element.GetFieldName()); f != nil { // The last may be a oneof.
			field, parent = f, f.Message()
		}
	}
	if field == nil {
		return v.String()
	}
	if want := schema.Range(field); want != "" && v.FieldValue.IsValid() {
		path := protovalidate.FieldPathString(v.Proto.GetField())
		return fmt.Sprintf("%s: invalid value %s (want %s)", path, schema.FormatValue(field, v.FieldValue), want)
	}
	rules := schema.Limits(field)
	if examples := cmp.Or(rules.GetRepeated().GetItems(), rules).GetString().GetExample(); len(examples) > 0 {
		return fmt.Sprintf("%s (want a value such as %s)", v, examples[0])
	}
	return v.String()
}
