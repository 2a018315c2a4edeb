package apply

import (
	_ "embed"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"buf.build/gen/go/bufbuild/protovalidate/protocolbuffers/go/buf/validate"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// commentsJSON maps the full names of kinds and fields to their comments. "make generate" writes it.
//
//go:embed comments.json
var commentsJSON []byte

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
	var comments map[protoreflect.FullName]string
	if err := json.Unmarshal(commentsJSON, &comments); err != nil {
		return fmt.Errorf("decode the embedded comments: %w", err)
	}
	var entries []string
	add := func(heading string, of protoreflect.FullName) {
		const indent = "\n    "
		lines := output.Wrap(comments[of], output.HelpWidth-len(indent))
		entries = append(entries, strings.TrimSpace(heading+indent+strings.Join(lines, indent)))
	}
	r := schema.New(kind)
	if wanted == "" {
		add(name, proto.MessageName(r))
	}
	visitFields(schema.Spec(r).ProtoReflect().Descriptor(), schema.SpecPath, func(path string, f protoreflect.FieldDescriptor) {
		if wanted == "" || strings.HasPrefix(path+".", wanted+".") {
			add(fmt.Sprintf("%s (%s)", path, strings.Join(append([]string{typeOf(f)}, rulesOf(f)...), ", ")), f.FullName())
		}
	})
	if len(entries) == 0 {
		return fmt.Errorf("%s has no field %q: see `argon explain %[1]s`", name, wanted)
	}
	_, err = fmt.Fprintln(w, strings.Join(entries, "\n\n"))
	return err
}

func visitFields(m protoreflect.MessageDescriptor, path string, visit func(string, protoreflect.FieldDescriptor)) {
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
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

func rulesOf(f protoreflect.FieldDescriptor) (rules []string) {
	add := func(applies bool, rule ...any) {
		if applies {
			rules = append(rules, fmt.Sprint(rule...))
		}
	}
	limits := proto.GetExtension(f.Options(), validate.E_Field).(*validate.FieldRules)
	add(schema.RefersTo(f) != nil, "names a ", schema.Noun(schema.RefersTo(f).GetKind()))
	add(limits.GetRequired(), "required")
	add(limits.GetUint32().HasLte(), limits.GetUint32().GetGte(), " to ", limits.GetUint32().GetLte())
	add(limits.GetString().HasMaxBytes(), "at most ", limits.GetString().GetMaxBytes(), " bytes")
	add(limits.GetRepeated().HasMaxItems(), "at most ", limits.GetRepeated().GetMaxItems())
	add(schema.IsComputed(f), "chosen by Argon if empty")
	add(schema.IsImmutable(f), "immutable")
	add(schema.IsCreateOnly(f), "only at creation")
	add(schema.IsSecret(f), "secret")
	return rules
}
