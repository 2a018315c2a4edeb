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

// This file: what the commands that list things share.

// AddPrefixFilter gives a list the flag that chooses by names.
func AddPrefixFilter(cmd *cobra.Command, to *string) {
	cmd.Flags().StringVar(to, "prefix", "", "only those whose names begin with this")
}

// AddLabelFilter gives a list the flag that chooses by labels.
func AddLabelFilter(cmd *cobra.Command, to *map[string]string) {
	cmd.Flags().StringToStringVar(to, "label", nil, "only those with this label, `KEY=VALUE`; repeated")
}

// AddServerFilter gives a list the flag that chooses by servers.
func AddServerFilter(sess *session.Session, cmd *cobra.Command, to *string, what string) {
	cmd.Flags().StringVar(to, "on", "", what)
	completion.Flag(sess, cmd, "on", completion.ServerNames)
}

// AddEnum gives a list a flag that chooses by the words of an enum.
func AddEnum[E protoreflect.Enum](cmd *cobra.Command, to *[]E, flag, what string) {
	w := Enum[E]{to}
	cmd.Flags().Var(w, flag, "only those that are "+what+": "+strings.Join(w.Known(), ", ")+"; repeated")
	completion.Words(cmd, flag, w.Known()...)
}

// Enum is the value of a flag that takes words of an enum.
type Enum[E protoreflect.Enum] struct{ values *[]E }

func (w Enum[E]) Type() string { return "WORD" }

func (w Enum[E]) String() string {
	if w.values == nil {
		return ""
	}
	var list []string
	for _, v := range *w.values {
		list = append(list, record.Word(v))
	}
	return strings.Join(list, ",")
}

func (w Enum[E]) Set(s string) error {
	for word := range strings.SplitSeq(s, ",") {
		v, ok := record.FromWord[E](word)
		if !ok || word == "" {
			return fmt.Errorf("%q is none of %s", word, strings.Join(w.Known(), ", "))
		}
		*w.values = append(*w.values, v)
	}
	return nil
}

// Known are all words but that of the zero.
func (w Enum[E]) Known() []string {
	var none E
	var list []string
	values := none.Descriptor().Values()
	for i := range values.Len() {
		if n := values.Get(i).Number(); n != 0 {
			list = append(list, record.Word(none.Type().New(n)))
		}
	}
	return list
}

func ParseEnum[E protoreflect.Enum](word, known string) (E, error) {
	e, ok := record.FromWord[E](word)
	if !ok {
		return e, fmt.Errorf("use %s", known)
	}
	return e, nil
}
