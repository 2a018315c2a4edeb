package cliflag

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
)

// Labels are labels to set, and others to take away.
type Labels []string

func (l *Labels) Add(cmd *cobra.Command) {
	cmd.Flags().StringArrayVar((*[]string)(l), "label", nil, "`KEY=VALUE`, or KEY= to take it away; repeated")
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

// AddLabels gives a command that makes something the flag for its labels.
func AddLabels(cmd *cobra.Command, to *map[string]string) {
	cmd.Flags().StringToStringVar(to, "label", nil, "give it this label, `KEY=VALUE`; repeated")
}
