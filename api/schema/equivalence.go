package schema

import (
	"net/netip"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Satisfies reports whether a field's current value matches the value that a client requests, under the field's
// argonv1.Equivalence.
func Satisfies(f protoreflect.FieldDescriptor, have, want protoreflect.Value) bool {
	rule := proto.GetExtension(f.Options(), argonv1.E_Equivalence).(*argonv1.Equivalence)
	if rule == nil {
		return want.Equal(have)
	}
	had, wanted := canonicalValues(rule, f, have), canonicalValues(rule, f, want)
	if rule.GetPartial() {
		return !slices.ContainsFunc(wanted, func(v string) bool { return !slices.Contains(had, v) })
	}
	return slices.Equal(had, wanted)
}

// canonicalValues returns the elements of a list, or the value of another field unless it is empty.
func canonicalValues(rule *argonv1.Equivalence, f protoreflect.FieldDescriptor, v protoreflect.Value) (all []string) {
	if f.IsList() {
		for i := range v.List().Len() {
			all = append(all, canonical(rule.GetNotation(), v.List().Get(i).String()))
		}
		if rule.GetUnordered() {
			slices.Sort(all)
		}
		return all
	}
	empty := protoreflect.ValueOfString(rule.GetEmpty())
	if f.Enum() != nil {
		empty = protoreflect.ValueOfEnum(f.Enum().Values().ByName(protoreflect.Name(rule.GetEmpty())).Number())
	}
	if v.Equal(empty) || v.Equal(f.Default()) {
		return nil
	}
	return []string{canonical(rule.GetNotation(), v.String())}
}

func canonical(notation argonv1.Notation, text string) string {
	switch notation {
	case argonv1.Notation_NOTATION_PATH:
		return path.Clean(text)
	case argonv1.Notation_NOTATION_CODE:
		isSeparator := func(r rune) bool { return strings.ContainsRune("-:. \t\r\n", r) }
		return strings.ToLower(strings.Join(strings.FieldsFunc(text, isSeparator), ""))
	case argonv1.Notation_NOTATION_IP:
		if ip, err := netip.ParseAddr(text); err == nil {
			return netip.PrefixFrom(ip, ip.BitLen()).String()
		}
		if subnet, err := netip.ParsePrefix(text); err == nil {
			return subnet.Masked().String()
		}
	}
	return text
}

// MeansUnset reports whether m is empty, and has a type for which that means the same as no message.
func MeansUnset(m protoreflect.Message) bool {
	return proto.GetExtension(m.Descriptor().Options(), argonv1.E_EmptyIsUnset).(bool) && proto.Size(m.Interface()) == 0
}

// OmitEmpty unsets the fields at the top level of a spec whose values satisfy MeansUnset.
func OmitEmpty(spec proto.Message) {
	for f, v := range spec.ProtoReflect().Range {
		if !isLeafField(f) && MeansUnset(v.Message()) {
			spec.ProtoReflect().Clear(f)
		}
	}
}

// ListKeys returns the fields that identify a message within a list. Without any, the whole message identifies it.
func ListKeys(element protoreflect.MessageDescriptor) (keys []protoreflect.FieldDescriptor) {
	for i := range element.Fields().Len() {
		if f := element.Fields().Get(i); proto.GetExtension(f.Options(), argonv1.E_ListKey).(bool) {
			keys = append(keys, f)
		}
	}
	return keys
}
