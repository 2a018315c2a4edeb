package apply

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/api/schema/comments"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewExplainCommand returns the "argon explain" command.
func NewExplainCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:               "explain KIND[.FIELD...]",
		Short:             "Describe the fields of a kind of resource",
		Long:              "Describes the fields of a spec, with their types and rules. KIND is one of\n" + standardKindList(),
		Example:           "  argon explain firewall\n  argon explain network.spec.bridged.bgpPeer",
		Args:              command.Takes("KIND"),
		ValidArgsFunction: cobra.FixedCompletions(standardKinds(), cobra.ShellCompDirectiveNoFileComp),
		RunE:              func(_ *cobra.Command, args []string) error { return explain(sess.Out, args[0]) },
	}
}

func explain(w io.Writer, subject string) error {
	name, wanted, _ := strings.Cut(subject, ".")
	kind, err := standardKind(name)
	if err != nil {
		return err
	}
	var entries []string
	add := func(heading string, of protoreflect.FullName) {
		const indent = "\n    "
		lines := output.Wrap(comments.Of(of), output.HelpWidth-len(indent))
		entries = append(entries, strings.TrimSpace(heading+indent+strings.Join(lines, indent)))
	}
	r := schema.New(kind)
	if wanted == "" {
		add(name, proto.MessageName(r))
	}
	spec, defaults := schema.SetDefaults(schema.Spec(r).ProtoReflect().New().Interface()), map[protoreflect.FullName]string{}
	for _, path := range schema.PopulatedPaths(spec.ProtoReflect(), "") {
		f, value := schema.At(spec, path)
		defaults[f.FullName()] = schema.FormatValue(f, value)
	}
	visitFields(spec.ProtoReflect().Descriptor(), schema.SpecPath, func(path string, f protoreflect.FieldDescriptor) {
		if wanted == "" || strings.HasPrefix(path+".", wanted+".") {
			rules := append([]string{typeOf(f)}, rulesOf(f, defaults[f.FullName()])...)
			add(fmt.Sprintf("%s (%s)", path, strings.Join(rules, ", ")), f.FullName())
		}
	})
	if len(entries) == 0 {
		return fmt.Errorf("%s has no field %q: see `argon explain %[1]s`", name, wanted)
	}
	_, err = fmt.Fprintln(w, strings.Join(entries, "\n\n"))
	return err
}

// visitFields visits the fields that a document can have.
func visitFields(m protoreflect.MessageDescriptor, path string, visit func(string, protoreflect.FieldDescriptor)) {
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		if schema.IsInputOnly(f) || schema.IsVMOnly(f) && path != schema.SpecPath {
			continue
		}
		visit(path+"."+f.JSONName(), f)
		if isObject(f) {
			visitFields(f.Message(), path+"."+f.JSONName(), visit)
		}
	}
}

func isObject(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && !f.IsMap() && f.Message().ParentFile().Package() == f.ParentFile().Package()
}

func typeOf(f protoreflect.FieldDescriptor) string {
	name := f.Kind().String()
	switch {
	case f.IsMap():
		return "map"
	case isObject(f):
		name = "object"
	case f.Message() != nil:
		name = strings.ToLower(string(f.Message().Name()))
	case f.Enum() != nil:
		name = strings.Join(apply.EnumWords(f.Enum()), "|")
	}
	if f.IsList() {
		return "list of " + name
	}
	return name
}

func rulesOf(f protoreflect.FieldDescriptor, byDefault string) (rules []string) {
	add := func(applies bool, rule ...any) {
		if applies {
			rules = append(rules, fmt.Sprint(rule...))
		}
	}
	limits := schema.Limits(f)
	add(schema.RefersTo(f) != nil, "refers to the kind ", schema.Noun(schema.RefersTo(f).GetKind()))
	add(limits.GetRequired(), "required")
	add(schema.Range(f) != "", schema.Range(f))
	add(limits.GetString().HasMaxBytes(), "at most ", limits.GetString().GetMaxBytes(), " bytes")
	add(limits.GetRepeated().HasMaxItems(), "at most ", limits.GetRepeated().GetMaxItems())
	add(byDefault != "", "default ", byDefault)
	add(byDefault == "" && schema.IsComputed(f), "chosen by Argon if empty")
	add(schema.IsImmutable(f), "immutable")
	add(schema.IsCreateOnly(f), "only at creation")
	add(schema.NeedsStop(f), "changed only while stopped")
	add(schema.HostAccess(f) != 0, "needs the host access ", record.FormatEnum(schema.HostAccess(f)))
	add(schema.IsSecret(f), "secret")
	return rules
}
