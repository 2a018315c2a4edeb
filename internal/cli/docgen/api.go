package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"iter"
	"os"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// readSchema reads a FileDescriptorSet and returns Argon's own files: first the public API, then
// the other packages, each sorted by path.
func readSchema(path string) ([]protoreflect.FileDescriptor, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var set descriptorpb.FileDescriptorSet
	if err := proto.Unmarshal(data, &set); err != nil {
		return nil, err
	}
	registry, err := protodesc.NewFiles(&set)
	if err != nil {
		return nil, err
	}
	var files []protoreflect.FileDescriptor
	for f := range registry.RangeFiles {
		if isOwn(f) {
			files = append(files, f)
		}
	}
	if len(files) == 0 {
		return nil, fmt.Errorf("%s contains no Argon packages", path)
	}
	slices.SortFunc(files, func(a, b protoreflect.FileDescriptor) int {
		return cmp.Compare(a.Path(), b.Path())
	})
	return files, nil
}

// isOwn reports whether a descriptor is part of the public API.
func isOwn(d protoreflect.Descriptor) bool { return d.ParentFile().Package() == "argon.v1" }

// apiReference returns the Markdown reference of the services, messages and enums in files.
func apiReference(files []protoreflect.FileDescriptor) string {
	var b strings.Builder
	b.WriteString(generatedNotice + "# API reference\n\n")
	b.WriteString("This page lists the services, messages and enums in [api/](../../api). Fields are shown with\n" +
		"their JSON names. The API also accepts the names in the .proto files, which the descriptions use.\n\n")
	var rows [][]string
	for _, f := range files {
		var services []string
		for s := range each(f.Services()) {
			services = append(services, link(s))
		}
		rows = append(rows, []string{
			fmt.Sprintf("[%s](#%s)", f.Path(), anchor(f.Path())), strings.Join(services, ", "), markdown(fileComment(f)),
		})
	}
	b.WriteString(table([]string{"File", "Services", "Description"}, rows))
	for _, f := range files {
		fmt.Fprintf(&b, "## %s\n\n%s", f.Path(), prose(fileComment(f)))
		for s := range each(f.Services()) {
			writeService(&b, s)
		}
		writeTypes(&b, f.Messages(), f.Enums())
	}
	return strings.TrimSuffix(b.String(), "\n")
}

func writeService(b *strings.Builder, s protoreflect.ServiceDescriptor) {
	var rows [][]string
	for m := range each(s.Methods()) {
		request, response := link(m.Input()), link(m.Output())
		if m.IsStreamingClient() {
			request = "stream of " + request
		}
		if m.IsStreamingServer() {
			response = "stream of " + response
		}
		rows = append(rows, []string{"`" + string(m.Name()) + "`", request, response, permission(m), markdown(comment(m))})
	}
	b.WriteString(heading(s) + table([]string{"Method", "Request", "Response", "Permission", "Description"}, rows))
}

// permission describes the permission that a method declares, such as "machine: create (users)".
func permission(m protoreflect.MethodDescriptor) string {
	p, _ := proto.GetExtension(m.Options(), argonv1.E_Permission).(*argonv1.Permission)
	if p == nil {
		return ""
	}
	if p.GetPerKind() {
		return "that of the [kind](#resource)"
	}
	return fmt.Sprintf("%s: %s (%s)", p.GetResource(), words(p.GetVerb()), callers(p))
}

// kindText describes the kind that a message declares, or returns "".
func kindText(m protoreflect.MessageDescriptor) string {
	k := schema.KindOfMessage(m)
	if k == nil {
		return ""
	}
	const text = "The kind's name is `%s`. A %s may read it, and a %s may write it.\n\n"
	return fmt.Sprintf(text, k.GetName(), callers(k.GetRead()), callers(k.GetWrite()))
}

func words(value fmt.Stringer) string {
	_, name, _ := strings.Cut(value.String(), "_")
	return strings.ToLower(strings.ReplaceAll(name, "_", " "))
}

// callers describes the callers that have a permission.
func callers(p *argonv1.Permission) string {
	who, role := words(p.GetAudience()), record.FormatEnum(p.GetRole())
	switch p.GetScope() {
	case argonv1.AccessScope_ACCESS_SCOPE_PROJECT:
		who = "project " + role
	case argonv1.AccessScope_ACCESS_SCOPE_CLUSTER, argonv1.AccessScope_ACCESS_SCOPE_HOST:
		who = "cluster " + role
	case argonv1.AccessScope_ACCESS_SCOPE_ANY_PROJECT:
		who = role + ", filtered by project"
	case argonv1.AccessScope_ACCESS_SCOPE_SELF:
		who = "own account, or cluster admin"
	}
	return who
}

// writeTypes writes the documentation for each message and its nested types, followed by the
// documentation for the enums.
func writeTypes(b *strings.Builder, messages protoreflect.MessageDescriptors, enums protoreflect.EnumDescriptors) {
	for m := range each(messages) {
		if m.IsMapEntry() {
			continue
		}
		var rows [][]string
		for f := range each(m.Fields()) {
			text := comment(f)
			if o := f.ContainingOneof(); o != nil && !o.IsSynthetic() {
				if o.Fields().Get(0) == f {
					text = comment(o) + " " + text
				}
				text = fmt.Sprintf("(oneof `%s`) %s", o.Name(), text)
			}
			rows = append(rows, []string{"`" + f.JSONName() + "`", fieldType(f), markdown(text)})
		}
		b.WriteString(heading(m) + kindText(m) + cmp.Or(table([]string{"Field", "Type", "Description"}, rows), "No fields.\n\n"))
		writeTypes(b, m.Messages(), m.Enums())
	}
	for e := range each(enums) {
		var rows [][]string
		for v := range each(e.Values()) {
			rows = append(rows, []string{"`" + string(v.Name()) + "`", fmt.Sprint(v.Number()), markdown(comment(v))})
		}
		b.WriteString(heading(e) + table([]string{"Value", "Number", "Description"}, rows))
	}
}

func fieldType(f protoreflect.FieldDescriptor) string {
	name := f.Kind().String()
	switch {
	case f.IsMap():
		return "map of " + fieldType(f.MapKey()) + " to " + fieldType(f.MapValue())
	case f.Message() != nil:
		name = link(f.Message())
	case f.Enum() != nil:
		name = link(f.Enum())
	}
	switch {
	case f.IsList():
		return "repeated " + name
	case f.HasOptionalKeyword():
		return "optional " + name
	}
	return name
}

// displayName returns the name to show for a protobuf descriptor. It omits the package name if the
// descriptor belongs to the public API.
func displayName(d protoreflect.Descriptor) string {
	return strings.TrimPrefix(string(d.FullName()), "argon.v1.")
}

func heading(d protoreflect.Descriptor) string {
	return "### " + displayName(d) + "\n\n" + prose(comment(d))
}

func link(d protoreflect.Descriptor) string {
	if !isOwn(d) {
		return displayName(d)
	}
	return fmt.Sprintf("[%s](#%s)", displayName(d), anchor(displayName(d)))
}

// anchor returns the fragment that Markdown renderers derive from a heading.
func anchor(heading string) string {
	return strings.ToLower(strings.NewReplacer(".", "", "/", "").Replace(heading))
}

func comment(d protoreflect.Descriptor) string {
	return commentText(d.ParentFile().SourceLocations().ByDescriptor(d))
}

// fileComment returns the comment above a file's syntax statement.
func fileComment(f protoreflect.FileDescriptor) string {
	const syntaxField = 12 // FileDescriptorProto.syntax
	return commentText(f.SourceLocations().ByPath(protoreflect.SourcePath{syntaxField}))
}

// commentText joins the comments at a location and removes the space that follows each "//".
func commentText(l protoreflect.SourceLocation) string {
	return strings.Trim(strings.ReplaceAll("\n"+l.LeadingComments+l.TrailingComments, "\n ", "\n"), "\n")
}

// descriptorList is the common part of protoreflect's lists of descriptors.
type descriptorList[D any] interface {
	Len() int
	Get(int) D
}

// each iterates over a list of descriptors in the order of their declaration.
func each[D any](list descriptorList[D]) iter.Seq[D] {
	return func(yield func(D) bool) {
		for i := range list.Len() {
			if !yield(list.Get(i)) {
				return
			}
		}
	}
}

// resourceComments returns a JSON object with the comments of the kinds, the cluster's settings and their fields, by full
// name. Package comments and the web console embed it.
func resourceComments(files []protoreflect.FileDescriptor) string {
	comments := map[protoreflect.FullName]string{}
	var add func(d protoreflect.Descriptor, inside protoreflect.MessageDescriptor)
	add = func(d protoreflect.Descriptor, inside protoreflect.MessageDescriptor) {
		text := comment(d)
		if inside != nil && isOwn(inside) {
			text = cmp.Or(text, comment(inside))
			for f := range each(inside.Fields()) {
				add(f, f.Message())
			}
		}
		if text != "" {
			comments[d.FullName()] = strings.Join(strings.Fields(text), " ")
		}
	}
	for _, f := range files {
		for m := range each(f.Messages()) {
			if schema.KindOfMessage(m) != nil || m.Name() == "Settings" {
				add(m, m)
			}
		}
	}
	text, _ := json.MarshalIndent(comments, "", "  ") // A map of strings can always be encoded.
	return string(text) + "\n"
}
