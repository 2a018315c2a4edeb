package command

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// flagGroupsAnnotation is an annotation key. On a command, its value lists the titles of the
// command's flag groups, one per line. On a flag, its value is the title of the flag's group.
const flagGroupsAnnotation = "argon-flag-groups"

// A FlagGroup names the flags that the help lists under one heading.
type FlagGroup struct {
	Title string
	Flags []string
}

// GroupFlags makes the help of cmd list its flags under headings, one for each of the given groups,
// in order. Call it after all flags are defined. It ignores flag names that cmd does not define, so
// that related commands can share the same groups. A flag that is named in several groups appears
// only in the first.
func GroupFlags(cmd *cobra.Command, groups []FlagGroup) {
	var titles []string
	for _, g := range groups {
		titles = append(titles, g.Title)
		for _, name := range g.Flags {
			if f := cmd.Flags().Lookup(name); f != nil && groupOf(f) == "" {
				_ = cmd.Flags().SetAnnotation(name, flagGroupsAnnotation, []string{g.Title}) // cannot fail, because the flag exists
			}
		}
	}
	if cmd.Annotations == nil {
		cmd.Annotations = map[string]string{}
	}
	cmd.Annotations[flagGroupsAnnotation] = strings.Join(titles, "\n")
}

func groupOf(f *pflag.Flag) string { return strings.Join(f.Annotations[flagGroupsAnnotation], "") }

// A FlagSection is one heading of a command's help, with its flags sorted by name.
type FlagSection struct {
	Title string
	Flags []*pflag.Flag
}

// FlagSections returns the visible flags that cmd itself defines: one section per group, then one
// for the flags that are in no group. It omits empty sections.
func FlagSections(cmd *cobra.Command) []FlagSection {
	var sections []FlagSection
	add := func(title, group string) {
		flags := slices.DeleteFunc(visibleFlags(cmd.LocalFlags()), func(f *pflag.Flag) bool { return groupOf(f) != group })
		if len(flags) > 0 {
			sections = append(sections, FlagSection{Title: title, Flags: flags})
		}
	}
	titles := cmd.Annotations[flagGroupsAnnotation]
	if titles == "" {
		add("Flags", "")
		return sections
	}
	for title := range strings.SplitSeq(titles, "\n") {
		add(title, title)
	}
	add("Other flags", "")
	return sections
}

// visibleFlags returns the flags that the help lists.
func visibleFlags(set *pflag.FlagSet) []*pflag.Flag {
	var flags []*pflag.Flag
	set.VisitAll(func(f *pflag.Flag) {
		if !f.Hidden && f.Name != "help" {
			flags = append(flags, f)
		}
	})
	return flags
}
