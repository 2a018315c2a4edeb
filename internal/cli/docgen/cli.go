package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
)

// cliReference returns the Markdown reference of root and all visible commands below it.
func cliReference(root *cobra.Command) string {
	var b strings.Builder
	b.WriteString(generatedNotice + "# CLI reference\n\n")
	b.WriteString("This page has the same content as `argon COMMAND --help` and the man pages. " +
		"The flags of [argon](#argon) itself apply to every command.\n\n")
	for _, cmd := range allCommands(root) {
		heading := "###"
		if cmd == root || cmd.Parent() == root {
			heading = "##"
		}
		fmt.Fprintf(&b, "%s %s\n\n%s.\n\n", heading, cmd.CommandPath(), markdown(cmd.Short))
		b.WriteString(codeBlock(strings.Join(command.Synopsis(cmd), "\n")) + prose(cmd.Long))
		if len(cmd.Aliases) > 0 {
			fmt.Fprintf(&b, "Aliases: `%s`\n\n", strings.Join(cmd.Aliases, "`, `"))
		}
		b.WriteString("Examples:\n\n" + codeBlock(unindent(cmd.Example)))
		var rows [][]string
		for _, c := range subcommands(cmd) {
			rows = append(rows, []string{fmt.Sprintf("[%s](#%s)", c.Name(), pageName(c)), markdown(c.Short)})
		}
		b.WriteString(table([]string{"Command", "Description"}, rows))
		for _, section := range command.FlagSections(cmd) {
			rows = nil
			for _, f := range section.Flags {
				syntax, text := command.FlagHelp(f)
				rows = append(rows, []string{"`" + syntax + "`", markdown(text)})
			}
			b.WriteString(table([]string{section.Title, "Description"}, rows))
		}
	}
	return strings.TrimSuffix(b.String(), "\n")
}
