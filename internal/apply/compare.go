package apply

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog/redact"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

// This file compares a document with an existing resource field by field, and merges the document
// into it.

// Change is a field whose current value differs from the document.
type Change struct {
	// Field is the JSON path of the changed field. Mask is the field's path in a field mask. For a
	// field inside a list, Mask names the whole list.
	Field, Mask string
	// Path is the field's path in the schema, without list indices.
	Path     string
	From, To string
}

func (c Change) String() string { return fmt.Sprintf("%s %s → %s", c.Field, c.From, c.To) }

// Changes returns the fields in which a resource differs from the document.
func (d *Document) Changes(have proto.Message) []Change {
	var list []Change
	compare(d.present, d.Request.ProtoReflect(), have.ProtoReflect(), fieldPath{}, func(c Change) {
		c.Field = strings.TrimPrefix(c.Field, "meta.") // See nestFields.
		list = append(list, c)
	})
	return list
}

// fieldPath is the location of a field.
type fieldPath struct {
	field, mask, path string
	// inList is set if the field is inside a list. The field mask then names the whole list rather
	// than an element.
	inList bool
}

func (p fieldPath) join(field, mask string) fieldPath {
	p.path += mask
	if p.field += field; !p.inList {
		p.mask += mask
	}
	return p
}

func compare(present map[string]any, want, have protoreflect.Message, in fieldPath, differs func(Change)) {
	fields := want.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		inside, ok := present[string(f.Name())]
		if !ok {
			continue
		}
		at, w, h := in.join(f.JSONName(), string(f.Name())), want.Get(f), have.Get(f)
		switch {
		case inside == unsetMessage{}:
			if have.Has(f) && !schema.MeansUnset(h.Message()) {
				differs(Change{at.field, at.mask, at.path, show(f, h, true), show(f, w, false)})
			}
		case f.IsList() && f.Message() != nil && w.List().Len() == h.List().Len():
			at.inList = true
			for i := range w.List().Len() {
				one := comparedFields(inside.([]any)[i], f.Message())
				compare(one, w.List().Get(i).Message(), h.List().Get(i).Message(), at.join(fmt.Sprintf("[%d].", i), "."), differs)
			}
		case isMessage(f) && (have.Has(f) || schema.MeansUnset(h.Message())):
			one, _ := inside.(map[string]any)
			compare(one, w.Message(), h.Message(), at.join(".", "."), differs)
		case isMessage(f) || !schema.Satisfies(f, h, w), f.HasOptionalKeyword() && want.Has(f) != have.Has(f):
			differs(Change{at.field, at.mask, at.path, show(f, h, have.Has(f)), show(f, w, true)})
		}
	}
}

// comparedFields returns the fields of a list element that are compared. These are the fields that
// the document sets, plus the key fields that identify the element. If the element's type has no
// key fields, all its fields are compared.
func comparedFields(present any, element protoreflect.MessageDescriptor) map[string]any {
	given, _ := present.(map[string]any)
	fields, keys := map[string]any{}, schema.ListKeys(element)
	for i := range element.Fields().Len() {
		if f := element.Fields().Get(i); !f.IsList() && (keys == nil || slices.Contains(keys, f)) {
			fields[string(f.Name())] = nil
		}
	}
	maps.Copy(fields, given)
	return fields
}

// sameAt is like schema.EqualAt, but an empty message differs from an unset one unless the schema equates them.
func sameAt(a, b schema.Object, path string) bool {
	f, v := schema.At(a, path)
	return schema.EqualAt(a, b, path) &&
		(!isMessage(f) || schema.MeansUnset(v.Message()) || schema.HasAt(a, path) == schema.HasAt(b, path))
}

// isMessage reports whether a field is a singular message other than a well-known type.
func isMessage(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && !f.IsList() && !f.IsMap() && f.Message().ParentFile().Package() != "google.protobuf"
}

// maxValueLength limits the displayed length of a value.
const maxValueLength = 60

// show formats a field's value for a one-line summary.
func show(f protoreflect.FieldDescriptor, v protoreflect.Value, there bool) string {
	text := ""
	switch {
	case !there && f.HasPresence(), f.IsList() && v.List().Len() == 0, f.IsMap() && v.Map().Len() == 0:
		return "none"
	case schema.IsSecret(f):
		return "(redacted)"
	case f.IsList():
		var all []string
		for i := range v.List().Len() {
			all = append(all, formatValue(f, v.List().Get(i)))
		}
		text = "[" + strings.Join(all, ", ") + "]"
	case f.IsMap():
		var all []string
		v.Map().Range(func(key protoreflect.MapKey, v protoreflect.Value) bool {
			all = append(all, key.String()+"="+formatValue(f.MapValue(), v))
			return true
		})
		slices.Sort(all)
		text = strings.Join(all, ",")
	default:
		text = formatValue(f, v)
	}
	if text == "" {
		return "none"
	}
	if letters := []rune(text); len(letters) > maxValueLength {
		text = string(letters[:maxValueLength]) + "…"
	}
	return text
}

// formatValue formats a single value.
func formatValue(f protoreflect.FieldDescriptor, v protoreflect.Value) string {
	switch {
	case f.Kind() == protoreflect.EnumKind:
		return fmt.Sprint(encodeValue(f, v))
	case f.Message() == nil || f.Message().FullName() == durationName:
		return fetch.Redact(schema.FormatValue(f, v)) // the value may be an image URL
	}
	var compact bytes.Buffer // protojson adds random whitespace
	data, err := protojson.Marshal(redact.Message(v.Message().Interface()))
	if err != nil || json.Compact(&compact, data) != nil {
		return "(unprintable value)"
	}
	return compact.String()
}

// Merge applies the document's fields to a request. Fields that the document omits are unchanged.
func (d *Document) Merge(have proto.Message) {
	merge(d.present, proto.Clone(d.Request).ProtoReflect(), have.ProtoReflect())
}

func merge(present map[string]any, want, have protoreflect.Message) {
	fields := want.Descriptor().Fields()
	for name, inside := range present {
		f := fields.ByName(protoreflect.Name(name))
		switch {
		case f.IsList() && f.Message() != nil && schema.ListKeys(f.Message()) != nil:
			mergeList(inside.([]any), want.Get(f).List(), have.Mutable(f).List())
		case isMessage(f) && inside != unsetMessage{}:
			one, _ := inside.(map[string]any)
			merge(one, want.Get(f).Message(), have.Mutable(f).Message())
		case want.Has(f):
			have.Set(f, want.Get(f))
		default:
			have.Clear(f)
		}
	}
}

// mergeList replaces the resource's list, "have", with the document's list, "want". An element inherits the fields that
// the document omits from the current element that matches it.
func mergeList(present []any, want, have protoreflect.List) {
	for i, old := range matchElements(want, have) {
		fields, _ := present[i].(map[string]any)
		merge(fields, want.Get(i).Message(), old)
		want.Set(i, protoreflect.ValueOfMessage(old))
	}
	have.Truncate(0)
	for i := range want.Len() {
		have.Append(want.Get(i))
	}
}

// matchElements maps positions in "want" to the elements of "have" with the same keys. If several have the same keys,
// as two mounts of one volume do, the most similar elements are paired first.
func matchElements(want, have protoreflect.List) map[int]protoreflect.Message {
	type pair struct{ wanted, had, similarity int }
	const maxPairs = 256 * 256 // No useful list has hundreds of elements with the same keys.
	var pairs []pair
	keys := schema.ListKeys(have.NewElement().Message().Descriptor())
	for i := range want.Len() {
		for j := range have.Len() {
			if w, h := want.Get(i).Message(), have.Get(j).Message(); len(pairs) < maxPairs && sameKeys(keys, w, h) {
				pairs = append(pairs, pair{i, j, similarity(w, h)})
			}
		}
	}
	slices.SortStableFunc(pairs, func(a, b pair) int { return b.similarity - a.similarity })
	matches, taken := map[int]protoreflect.Message{}, map[int]bool{}
	for _, p := range pairs {
		if matches[p.wanted] == nil && !taken[p.had] {
			matches[p.wanted], taken[p.had] = have.Get(p.had).Message(), true
		}
	}
	return matches
}

// similarity counts the strings that two elements have in common. Sizes and flags do not identify an element.
func similarity(want, have protoreflect.Message) (n int) {
	for f, v := range want.Range {
		if f.Kind() == protoreflect.StringKind && schema.Satisfies(f, have.Get(f), v) {
			n++
		}
	}
	return n
}

func sameKeys(keys []protoreflect.FieldDescriptor, a, b protoreflect.Message) bool {
	return !slices.ContainsFunc(keys, func(key protoreflect.FieldDescriptor) bool {
		return !schema.Satisfies(key, b.Get(key), a.Get(key))
	})
}

// omitClusterFields excludes from comparison the fields whose values the cluster chooses. It
// deletes them from the "present" map, which holds the fields that a document sets. prefix is the
// path of m within the request.
func (d *Document) omitClusterFields(present map[string]any, m protoreflect.Message, prefix string) {
	for name, inside := range present {
		f := m.Descriptor().Fields().ByName(protoreflect.Name(name))
		computed := schema.IsComputed(f) || slices.Contains(kindNamed(d.Kind).GetComputed(), prefix+name)
		createOnly := schema.IsCreateOnly(f) || slices.Contains(kindNamed(d.Kind).GetCreateOnly(), prefix+name)
		switch {
		case schema.IsOutputOnly(f), createOnly, d.directives.Replace && (computed || schema.IsSecret(f)) && isZero(m, f):
			delete(present, name)
		case computed && isZero(m, f):
			delete(present, name)
			d.leftToCluster = append(d.leftToCluster, prefix+name)
		case isMessage(f):
			fields, _ := inside.(map[string]any)
			d.omitClusterFields(fields, m.Get(f).Message(), prefix+name+".")
		case f.IsList() && f.Message() != nil:
			for i, element := range inside.([]any) {
				fields, _ := element.(map[string]any)
				d.omitClusterFields(fields, m.Get(f).List().Get(i).Message(), prefix+name+".")
			}
		}
	}
}

func isZero(m protoreflect.Message, f protoreflect.FieldDescriptor) bool {
	return !m.Has(f) || f.Message() != nil && f.Cardinality() != protoreflect.Repeated && proto.Size(m.Get(f).Message().Interface()) == 0
}
