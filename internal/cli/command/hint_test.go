package command

import (
	"os"
	"regexp"
	"testing"

	"github.com/spf13/cobra"
)

// documentedCommands returns the command tree of the generated CLI reference. Importing package cli
// would make this test compile all commands a second time.
func documentedCommands(t *testing.T) *cobra.Command {
	reference, err := os.ReadFile("../../../docs/reference/cli.md")
	if err != nil {
		t.Fatal(err)
	}
	root := &cobra.Command{}
	for _, heading := range regexp.MustCompile(`(?m)^#+ argon(.*) (\S+)$`).FindAllStringSubmatch(string(reference), -1) {
		findSubcommand(root, heading[1]).AddCommand(&cobra.Command{Use: heading[2]})
	}
	return root
}

// A word must not have two hints, and every hint must name an existing command.
func TestHintsNameCommands(t *testing.T) {
	root := documentedCommands(t)
	for _, table := range [][]hint{verbs, nouns} {
		seen := map[string]bool{}
		for _, h := range table {
			for _, w := range h.words {
				if seen[w] {
					t.Errorf("%q has two hints", w)
				}
				seen[w] = true
			}
			found := h.fallback != ""
			for _, path := range h.commands {
				found = found || findSubcommand(root, path) != nil || findSubcommand(root, "machine "+path) != nil || findSubcommand(root, "volume "+path) != nil
			}
			if !found {
				t.Errorf("hint for %v names no existing command", h.words)
			}
		}
	}
	for _, h := range flagHints {
		if len(h.words) == 0 || len(h.flags) == 0 {
			t.Errorf("%+v", h)
		}
	}
}
