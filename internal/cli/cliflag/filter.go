package cliflag

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// This file defines the filter flags that list commands share.

// AddPrefixFilter adds the --prefix flag, which filters a list by name.
func AddPrefixFilter(cmd *cobra.Command, to *string) {
	cmd.Flags().StringVar(to, "prefix", "", "list only names with this prefix")
}

// AddLabelFilter adds the --label flag, which filters a list by label.
func AddLabelFilter(cmd *cobra.Command, to *map[string]string) {
	cmd.Flags().StringToStringVar(to, "label", nil, "filter by label `KEY=VALUE` (repeatable)")
}

// AddServerFilter adds the --on flag, which filters a list by server.
func AddServerFilter(sess *session.Session, cmd *cobra.Command, to *string, what string) {
	cmd.Flags().StringVar(to, "on", "", what)
	completion.Flag(sess, cmd, "on", completion.ServerNames)
}

// AddEnum adds a flag that filters a list by the values of an enum.
func AddEnum[E protoreflect.Enum](cmd *cobra.Command, to *[]E, flag, what string) {
	w := Enum[E]{to}
	cmd.Flags().Var(w, flag, "list only entries "+what+": "+strings.Join(w.Known(), ", ")+" (repeatable)")
	completion.Words(cmd, flag, w.Known()...)
}

// Enum is a flag value that accepts a list of enum value names.
type Enum[E protoreflect.Enum] struct{ values *[]E }

func (w Enum[E]) Type() string { return "WORD" }

func (w Enum[E]) String() string {
	if w.values == nil {
		return ""
	}
	var list []string
	for _, v := range *w.values {
		list = append(list, record.FormatEnum(v))
	}
	return strings.Join(list, ",")
}

func (w Enum[E]) Set(s string) error {
	for word := range strings.SplitSeq(s, ",") {
		v, ok := record.ParseEnum[E](word)
		if !ok || word == "" {
			return fmt.Errorf("invalid value %q (want one of %s)", word, strings.Join(w.Known(), ", "))
		}
		*w.values = append(*w.values, v)
	}
	return nil
}

// Known returns the names of all enum values except zero.
func (w Enum[E]) Known() []string {
	var none E
	var list []string
	values := none.Descriptor().Values()
	for i := range values.Len() {
		if n := values.Get(i).Number(); n != 0 {
			list = append(list, record.FormatEnum(none.Type().New(n)))
		}
	}
	return list
}

func ParseEnum[E protoreflect.Enum](word, known string) (E, error) {
	e, ok := record.ParseEnum[E](word)
	if !ok {
		return e, fmt.Errorf("use %s", known)
	}
	return e, nil
}

// Filter returns the value of ListResourcesRequest.filter for the flags that were given. paths maps a flag to its field.
func Filter(cmd *cobra.Command, paths map[string]string) map[string]string {
	filter := map[string]string{}
	for flag, path := range paths {
		if value := cmd.Flag(flag).Value.String(); value != "" {
			filter[path] = value
		}
	}
	return filter
}
