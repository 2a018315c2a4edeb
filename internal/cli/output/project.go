package output

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

// withProject adds a project column after the first column, if any record is outside the default
// project.
func withProject[T proto.Message](records []T, columns []Column[T]) []Column[T] {
	const name = "project"
	if slices.ContainsFunc(columns, func(c Column[T]) bool { return c.Name == name }) ||
		!slices.ContainsFunc(records, func(r T) bool { return projectOf(r) != "" }) {
		return columns
	}
	return slices.Insert(slices.Clone(columns), 1, Text(name, func(r T) string { return record.ProjectName(projectOf(r)) }))
}

// projectOf returns the project of a record, or of a view whose first field is the record.
func projectOf(m proto.Message) string {
	if r, ok := m.(record.Named); ok {
		return r.GetMeta().GetProject()
	}
	if f := m.ProtoReflect().Descriptor().Fields().ByNumber(1); f != nil && f.Message() != nil && f.Cardinality() != protoreflect.Repeated {
		return projectOf(m.ProtoReflect().Get(f).Message().Interface())
	}
	return ""
}
