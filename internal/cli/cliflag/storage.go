package cliflag

import (
	"cmp"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/command"
)

// CheckChangedReplicas validates --replicas if it was given.
func CheckChangedReplicas(replicas *uint32) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, _ []string) error {
		if !cmd.Flags().Changed("replicas") {
			return nil
		}
		return CheckReplicas(cmd, *replicas)
	}
}

func CheckReplicas(cmd *cobra.Command, n uint32) error {
	if n < 1 || n > 3 {
		return command.Usagef(cmd, "--replicas %d: 1, 2 and 3 are possible", n)
	}
	return nil
}

// AddStorage gives a command the flags for where volumes may lie. to stays nil without them.
func AddStorage(cmd *cobra.Command, to **argonv1.Storage) {
	said := func() *argonv1.Storage {
		*to = cmp.Or(*to, &argonv1.Storage{ServerLabels: map[string]string{}})
		return *to
	}
	cmd.Flags().Func("class", "keep the data only on disks of this `CLASS`", func(class string) error {
		said().Class = class
		return nil
	})
	cmd.Flags().Func("only-on", "keep the data only on servers with this label, `KEY=VALUE`; repeated", func(label string) error {
		key, value, _ := strings.Cut(label, "=")
		if key != "" && value != "" {
			said().ServerLabels[key] = value
		} else if label != "" {
			return errors.New("write it KEY=VALUE")
		}
		return nil
	})
}
