package cli

import (
	"cmp"
	"fmt"
	"runtime"
	"runtime/debug"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func versionCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "version",
		Short:   "Show the argon version",
		Example: "  argon version\n  argon version -o json",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		if *f == output.Table {
			_, err := fmt.Fprintf(sess.Out, "argon %s %s %s/%s\n", sess.Version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
			return err
		}
		return output.WriteData(sess.Out, *f, map[string]string{
			"version": sess.Version, "go": runtime.Version(), "os": runtime.GOOS, "arch": runtime.GOARCH,
		})
	}
	return cmd
}

// buildVersion returns the first of these that is available: the version set by the linker, the
// module version, or the commit from the build information.
func buildVersion(linked string) string {
	info, ok := debug.ReadBuildInfo()
	if linked != "" || !ok {
		return cmp.Or(linked, "unknown")
	}
	if v := info.Main.Version; v != "" && v != "(devel)" {
		return v
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			return "devel-" + s.Value[:min(len(s.Value), 12)]
		}
	}
	return "devel"
}
