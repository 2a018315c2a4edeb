package machine

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/workload"
	"github.com/argon-cluster/argon/internal/image/vmimport"
)

// systemFlags holds the flags that make a new machine a system container.
type systemFlags struct{ enabled, ownNetworkConfig bool }

func (f *systemFlags) add(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.enabled, "container", false, "create a system container instead of a virtual machine")
	cmd.Flags().BoolVar(&f.ownNetworkConfig, "own-network-config", false,
		"let the system container's distribution configure its NICs, resolver and host name")
}

// apply completes a spec. A volume without a mount path is an existing root volume.
func (f *systemFlags) apply(s *argonv1.MachineSpec) (err error) {
	if !f.enabled {
		if f.ownNetworkConfig {
			return errors.New("--own-network-config requires --container")
		}
		return nil
	}
	s.Container = &argonv1.Container{System: true, OwnNetworkConfig: f.ownNetworkConfig}
	if s.GetImage() != "" {
		s.DiskBytes = cmp.Or(s.GetDiskBytes(), vmimport.DefaultRootBytes)
	}
	hasPath := func(volume string) bool { return strings.Contains(volume, ":") }
	s.Volumes, err = workload.ParseAppVolumes(slices.DeleteFunc(slices.Clone(s.GetVolumeIds()), func(v string) bool { return !hasPath(v) }))
	s.VolumeIds = slices.DeleteFunc(slices.Clone(s.GetVolumeIds()), hasPath)
	return err
}

func execCommand(sess *session.Session) *cobra.Command {
	return app.ExecCommand(sess, &cobra.Command{
		Short: "Run a command in a system container",
		Long: `Runs a command in a system container and exits with the command's exit code.
When run from a terminal, it allocates a terminal for the command.`,
		Example:           "  argon machine exec dns -- systemctl status\n  argon machine exec dns -- bash",
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}, catalog.KindMachine, &argonv1.ExecInAppRequest_Start{})
}
