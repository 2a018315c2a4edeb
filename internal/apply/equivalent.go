package apply

import (
	"bytes"
	"net"
	"net/netip"
	"path"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// The cluster fills in defaults and normalises values when it stores a resource. This file mirrors
// those rules, so that applying the same document again finds no difference.

// same reports whether the stored value (have) equals the document's value (want) after the
// cluster's defaults and normalisation are applied.
func same(f protoreflect.FieldDescriptor, want, have protoreflect.Value) bool {
	switch {
	case want.Equal(have):
		return true
	case f.FullName() == "argon.v1.Model.architecture":
		return want.Enum() == record.X86.Number() && have.Enum() == 0
	case f.Kind() != protoreflect.StringKind || f.IsMap():
		return false
	case !f.IsList():
		return sameString(f.Name(), want.String(), have.String())
	case f.Name() == "addresses": // the cluster adds one address for each subnet that has none
		return containsNetworks(have.List(), want.List())
	case f.Name() == "subnets" || f.Name() == "ips":
		return containsNetworks(have.List(), want.List()) && containsNetworks(want.List(), have.List())
	}
	return false
}

func sameString(field protoreflect.Name, want, have string) bool {
	switch field {
	case "path":
		return path.Clean(want) == have
	case "network_id":
		return want == "user" && have == ""
	case "system_uuid":
		return strings.EqualFold(want, have)
	case "recovery_key":
		key, err := repo.ParseKey(want)
		return want == "" || err == nil && key.Encode() == have
	case "credentials":
		return want == ""
	case "mac":
		a, errA := net.ParseMAC(want)
		b, errB := net.ParseMAC(have)
		return errA == nil && errB == nil && bytes.Equal(a, b)
	case "subnet", "address", "gateway":
		return sameNetwork(want, have)
	}
	return false
}

// containsNetworks reports whether the first list contains every address or subnet in the second.
func containsNetworks(all, some protoreflect.List) bool {
	for i := range some.Len() {
		found := false
		for j := range all.Len() {
			found = found || sameNetwork(some.Get(i).String(), all.Get(j).String())
		}
		if !found {
			return false
		}
	}
	return true
}

// sameNetwork reports whether a and b are notations of the same address or subnet.
func sameNetwork(a, b string) bool {
	parse := func(s string) netip.Prefix {
		if ip, err := netip.ParseAddr(s); err == nil {
			return netip.PrefixFrom(ip, ip.BitLen())
		}
		p, _ := netip.ParsePrefix(s)
		return p.Masked()
	}
	return parse(a).IsValid() && parse(a) == parse(b)
}

// emptyMeansAbsent reports whether m is empty and has a type for which an empty message is
// equivalent to an unset field.
func emptyMeansAbsent(m protoreflect.Message) bool {
	return proto.Size(m.Interface()) == 0 &&
		slices.Contains([]protoreflect.Name{
			"BackupHooks", "BackupRetention", "DirectBoot", "Limits", "Model", "Quota", "Storage",
		}, m.Descriptor().Name())
}

// listKeys returns the fields that identify an element in a list of messages. Some element types,
// such as ports, have no identifying fields. Such an element is compared and replaced as a whole.
func listKeys(element protoreflect.MessageDescriptor) []protoreflect.Name {
	switch element.Name() {
	case "AppVolume":
		return []protoreflect.Name{"name"}
	case "SecretRef":
		return []protoreflect.Name{"name", "variable"}
	case "NetworkInterface":
		return []protoreflect.Name{"network_id"}
	}
	return nil
}

// outputOnly lists the fields that only the cluster sets. They are allowed in a document, because
// the output of `show -o yaml` includes them, but they are not compared.
var outputOnly = []protoreflect.FullName{"argon.v1.SecretRef.version", "argon.v1.Container.mounts"}

// omitClusterFields excludes from comparison the fields whose values the cluster chooses. It
// deletes them from the "present" map, which holds the fields that a document sets. prefix is the
// path of m within the request.
func omitClusterFields(kind string, present map[string]any, m protoreflect.Message, prefix string) {
	for name, inside := range present {
		f := m.Descriptor().Fields().ByName(protoreflect.Name(name))
		computed := schema.IsComputed(f) || slices.Contains(kindNamed(kind).computed, prefix+name)
		createOnly := schema.IsCreateOnly(f) || slices.Contains(kindNamed(kind).createOnly, prefix+name)
		switch {
		case slices.Contains(outputOnly, f.FullName()), createOnly, computed && isZero(m, f):
			delete(present, name)
		case isMessage(f):
			fields, _ := inside.(map[string]any)
			omitClusterFields(kind, fields, m.Get(f).Message(), prefix+name+".")
		case f.IsList() && f.Message() != nil:
			for i, element := range inside.([]any) {
				fields, _ := element.(map[string]any)
				omitClusterFields(kind, fields, m.Get(f).List().Get(i).Message(), prefix+name+".")
			}
		}
	}
}

func isZero(m protoreflect.Message, f protoreflect.FieldDescriptor) bool {
	return !m.Has(f) || f.Message() != nil && f.Cardinality() != protoreflect.Repeated && proto.Size(m.Get(f).Message().Interface()) == 0
}
