// Package redact removes secrets from records that leave the cluster in a support bundle.
package redact

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/host/logfile"
)

// placeholder replaces a redacted value.
const placeholder = "REDACTED"

// Message returns a copy of m without the fields marked debug_redact, environment values, command
// arguments, and the credentials and queries of URLs.
func Message(m proto.Message) proto.Message {
	m = proto.Clone(m)
	walk(m.ProtoReflect())
	return m
}

func walk(m protoreflect.Message) {
	workload(m.Interface())
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case schema.IsSecret(f):
			m.Clear(f)
		case f.IsMap():
			v.Map().Range(func(key protoreflect.MapKey, one protoreflect.Value) bool {
				v.Map().Set(key, value(f.MapValue(), one))
				return true
			})
		case f.IsList():
			for i := range v.List().Len() {
				v.List().Set(i, value(f, v.List().Get(i)))
			}
		default:
			m.Set(f, value(f, v))
		}
		return true
	})
}

func value(f protoreflect.FieldDescriptor, v protoreflect.Value) protoreflect.Value {
	switch {
	case f.Message() != nil:
		walk(v.Message())
	case f.Kind() == protoreflect.StringKind:
		return protoreflect.ValueOfString(string(logfile.Redact([]byte(v.String()))))
	}
	return v
}

// workload redacts the fields in which operators pass passwords to a workload. They are not marked
// debug_redact, because the API shows them and `apply` compares them.
func workload(m proto.Message) {
	switch m := m.(type) {
	case *argonv1.Container:
		for i, variable := range m.GetEnvironment() {
			name, _, _ := strings.Cut(variable, "=")
			m.Environment[i] = name + "=" + placeholder
		}
		m.Command, m.Arguments = arguments(m.GetCommand(), 1), arguments(m.GetArguments(), 0)
	case *argonv1.ImageConfig:
		m.Entrypoint, m.Command, m.Labels = arguments(m.GetEntrypoint(), 1), arguments(m.GetCommand(), 0), nil
	case *argonv1.BackupHooks:
		m.Before, m.After = arguments(m.GetBefore(), 0), arguments(m.GetAfter(), 0)
	case *argonv1.HealthCheck:
		m.Command = arguments(m.GetCommand(), 0) // the first word may be a whole shell command
		m.HttpPath, _, _ = strings.Cut(m.GetHttpPath(), "?")
	}
}

// arguments redacts the words of a command line, except for the given number of leading words.
func arguments(words []string, keep int) []string {
	keep = min(keep, len(words))
	return append(words[:keep], slices.Repeat([]string{placeholder}, len(words)-keep)...)
}
