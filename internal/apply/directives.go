package apply

import (
	"encoding/base64"
	"errors"
	"fmt"
	"slices"

	"go.yaml.in/yaml/v2"
	protoreflect "google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
)

// Directives are the keys of a document that control how it is applied. They are not part of the
// resource.
type Directives struct {
	// Replace resets the fields of the spec that the document omits.
	Replace bool
	// External requires the resource to exist. It is never created, changed or removed.
	External bool
}

const (
	keyReplace  = "replace"
	keyExternal = "external"
)

// takeDirectives removes the directives from a document's fields and returns them.
func takeDirectives(fields map[string]any) (d Directives, err error) {
	for key, flag := range map[string]*bool{keyReplace: &d.Replace, keyExternal: &d.External} {
		if value, ok := fields[key]; ok {
			if *flag, err = boolValue(value, key); err != nil {
				return d, err
			}
			delete(fields, key)
		}
	}
	if d.External && (d.Replace || len(fields) > 1) {
		return d, errors.New("an external resource has only a kind and a name")
	}
	return d, nil
}

// unsetMessage marks a message field in Document.present that the resource must not have.
type unsetMessage struct{}

// allFields returns the value of Document.present for a document that specifies every field of m.
func allFields(m protoreflect.Message) map[string]any {
	present, fields := map[string]any{}, m.Descriptor().Fields()
	for i := range fields.Len() {
		var inside any
		switch f := fields.Get(i); {
		case isMessage(f) && !m.Has(f):
			inside = unsetMessage{}
		case isMessage(f):
			inside = allFields(m.Get(f).Message())
		case f.IsList() && f.Message() != nil:
			elements := make([]any, m.Get(f).List().Len())
			for j := range elements {
				elements[j] = allFields(m.Get(f).List().Get(j).Message())
			}
			inside = elements
		}
		present[string(fields.Get(i).Name())] = inside
	}
	return present
}

// Encode returns the document of a resource, starting with a separator. Unlike an export,
// it includes the value of a secret and the password of an external share, if the request has them.
func Encode(request schema.Object, d Directives) ([]byte, error) {
	i := slices.IndexFunc(kinds, func(k kind) bool { return k.resource == schema.KindOf(request) })
	if i < 0 {
		return nil, fmt.Errorf("the kind %s has no documents", schema.KindOf(request))
	}
	fields := append(yaml.MapSlice{{Key: "kind", Value: kinds[i].name()}}, encodeDocument(request)...)
	if e, _ := request.(*argonv1.ExternalShare); e.GetSpec().GetPassword() != "" {
		spec := &fields[len(fields)-1]
		spec.Value = append(spec.Value.(yaml.MapSlice), yaml.MapItem{Key: "password", Value: e.GetSpec().GetPassword()})
	}
	if d.Replace {
		fields = append(fields, yaml.MapItem{Key: keyReplace, Value: true})
	}
	if d.External {
		fields = append(fields, yaml.MapItem{Key: keyExternal, Value: true})
	}
	text, err := yaml.Marshal(fields)
	if s, _ := request.(*argonv1.Secret); s.GetSpec().GetValue() != nil {
		text = fmt.Appendf(text, "value: !!binary %q\n", base64.StdEncoding.EncodeToString(s.GetSpec().GetValue()))
	}
	return append([]byte("---\n"), text...), err
}
