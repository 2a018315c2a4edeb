package cliflag

import (
	"cmp"
	"errors"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/command"
)

// CheckChangedReplicas validates --replicas if it was given.
func CheckChangedReplicas(replicas *uint32) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, _ []string) error {
		return CheckReplicas(cmd, *replicas)
	}
}

// CheckReplicas returns a usage error if --replicas was given and n is out of range.
func CheckReplicas(cmd *cobra.Command, n uint32) error {
	if cmd.Flags().Changed("replicas") && (n < 1 || n > 3) {
		return command.Usagef(cmd, "invalid --replicas %d (want 1, 2 or 3)", n)
	}
	return nil
}

// AddStorage adds the flags that place a new volume: --store and those of AddConstraints.
func AddStorage(cmd *cobra.Command, to **argonv1.Storage) {
	AddConstraints(cmd, to)
	cmd.Flags().Func("store", "keep the data in this `STORE`: mirror, local or the name of a Ceph store "+
		"(default: the cluster's default store)",
		func(name string) error {
			if name == "" {
				return errors.New("want mirror, local or the name of a store")
			}
			ensureStorage(to).Store = name
			return nil
		})
}

func ensureStorage(to **argonv1.Storage) *argonv1.Storage {
	*to = cmp.Or(*to, &argonv1.Storage{ServerLabels: map[string]string{}})
	return *to
}

// AddConstraints adds the flags that constrain volume placement. *to stays nil unless one of the flags
// is given.
func AddConstraints(cmd *cobra.Command, to **argonv1.Storage) {
	cmd.Flags().Func("class", "store the data only on disks of this `CLASS`", func(class string) error {
		ensureStorage(to).Class = class
		return nil
	})
	cmd.Flags().BoolFunc("encrypt", "store the data only on encrypted disks", func(value string) (err error) {
		ensureStorage(to).Encrypted, err = strconv.ParseBool(value)
		return err
	})
	cmd.Flags().Func("only-on", "store the data only on servers with label `KEY=VALUE` (repeatable)", func(label string) error {
		key, value, _ := strings.Cut(label, "=")
		if key != "" && value != "" {
			ensureStorage(to).ServerLabels[key] = value
		} else if label != "" {
			return errors.New("want KEY=VALUE")
		}
		return nil
	})
}
