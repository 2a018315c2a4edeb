package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
)

// The help of a command with many flags must group the flags under headings. Flags that only
// control how the command itself runs are exempt.
func TestManyFlagsAreGrouped(t *testing.T) {
	const maxUngrouped = 25
	general := []string{"output", "no-wait", "timeout", "revision"}
	walk(testRoot(), func(cmd *cobra.Command) {
		for _, s := range command.FlagSections(cmd) {
			if len(s.Flags) > maxUngrouped {
				t.Errorf("%s: %d flags under the heading %q", cmd.CommandPath(), len(s.Flags), s.Title)
			}
			if !strings.Contains(cmd.UsageString(), "\n"+s.Title+":\n") {
				t.Errorf("%s: the help lacks the heading %q", cmd.CommandPath(), s.Title)
			}
			for _, f := range s.Flags {
				if s.Title == "Other flags" && !slices.Contains(general, f.Name) {
					t.Errorf("%s: --%s is in no flag group", cmd.CommandPath(), f.Name)
				}
			}
		}
	})
}
