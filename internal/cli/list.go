package cli

import (
	"fmt"
	"iter"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file: what the commands that list things share.

// every takes all that a list gives, page by page.
func every[T any](list iter.Seq2[T, error]) ([]T, error) {
	var all []T
	for v, err := range list {
		if err != nil {
			return nil, err
		}
		all = append(all, v)
	}
	return all, nil
}

// addPrefix gives a list the flag that chooses by names.
func addPrefix(cmd *cobra.Command, to *string) {
	cmd.Flags().StringVar(to, "prefix", "", "only those whose names begin with this")
}

// addLabels gives a list the flag that chooses by labels.
func addLabels(cmd *cobra.Command, to *map[string]string) {
	cmd.Flags().StringToStringVar(to, "label", nil, "only those with this label, `KEY=VALUE`; repeated")
}

// addOn gives a list the flag that chooses by servers.
func (a *session) addOn(cmd *cobra.Command, to *string, what string) {
	cmd.Flags().StringVar(to, "on", "", what)
	a.completeFlag(cmd, "on", serverNames)
}

// addWords gives a list a flag that chooses by the words of an enum.
func addWords[E protoreflect.Enum](cmd *cobra.Command, to *[]E, flag, what string) {
	w := words[E]{to}
	cmd.Flags().Var(w, flag, "only those that are "+what+": "+strings.Join(w.known(), ", ")+"; repeated")
	completeWords(cmd, flag, w.known()...)
}

// words is the value of a flag that takes words of an enum.
type words[E protoreflect.Enum] struct{ values *[]E }

func (w words[E]) Type() string { return "WORD" }

func (w words[E]) String() string {
	if w.values == nil {
		return ""
	}
	var list []string
	for _, v := range *w.values {
		list = append(list, record.Word(v))
	}
	return strings.Join(list, ",")
}

func (w words[E]) Set(s string) error {
	for word := range strings.SplitSeq(s, ",") {
		v, ok := record.FromWord[E](word)
		if !ok || word == "" {
			return fmt.Errorf("%q is none of %s", word, strings.Join(w.known(), ", "))
		}
		*w.values = append(*w.values, v)
	}
	return nil
}

// known are all words but that of the zero.
func (w words[E]) known() []string {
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
