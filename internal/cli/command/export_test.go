package command

import (
	"testing"

	"github.com/spf13/cobra"
)

// CheckHints validates the tables of "did you mean" suggestions. A word must not have two hints,
// and every hint must name an existing command below root.
func CheckHints(t *testing.T, root *cobra.Command) {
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
