package cliflag

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
)

// Labels holds the values of a --label flag that sets or removes labels.
type Labels []string

func (l *Labels) Add(cmd *cobra.Command) {
	cmd.Flags().StringArrayVar((*[]string)(l), "label", nil, "set label `KEY=VALUE`, or remove it with KEY= (repeatable)")
}

func (l Labels) Read(cmd *cobra.Command) (set map[string]string, remove []string, err error) {
	for _, label := range l {
		k, v, ok := strings.Cut(label, "=")
		switch {
		case !ok || k == "":
			return nil, nil, command.Usagef(cmd, "--label %q is not KEY=VALUE", label)
		case v == "":
			remove = append(remove, k)
		default:
			if set == nil {
				set = map[string]string{}
			}
			set[k] = v
		}
	}
	return set, remove, nil
}

// AddLabels adds the --label flag to a command that creates a record.
func AddLabels(cmd *cobra.Command, to *map[string]string) {
	cmd.Flags().StringToStringVar(to, "label", nil, "set label `KEY=VALUE` (repeatable)")
}
