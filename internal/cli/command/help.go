package command

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/argon-cluster/argon/internal/cli/output"
)

// This file prints the part of --help that follows a command's description.

// PrintUsage implements the usage function of all commands.
func PrintUsage(cmd *cobra.Command) error {
	_, err := io.WriteString(cmd.OutOrStderr(), usageText(cmd))
	return err
}

// Synopsis returns the usage lines of a command.
func Synopsis(cmd *cobra.Command) []string {
	var lines []string
	if cmd.Annotations[GroupAnnotation] == "" {
		lines = append(lines, cmd.UseLine())
	}
	if cmd.HasAvailableSubCommands() {
		lines = append(lines, cmd.CommandPath()+" COMMAND")
	}
	return lines
}

func usageText(cmd *cobra.Command) string {
	var lines []string
	for _, line := range Synopsis(cmd) {
		lines = append(lines, "  "+line)
	}
	var b strings.Builder
	section(&b, "Usage", lines)
	if len(cmd.Aliases) > 0 {
		section(&b, "Aliases", []string{"  " + strings.Join(cmd.Aliases, ", ")})
	}
	section(&b, "Examples", strings.Split(cmd.Example, "\n"))
	for _, g := range cmd.Groups() {
		section(&b, g.Title, commandLines(cmd, g.ID))
	}
	title := "Commands"
	if len(cmd.Groups()) > 0 {
		title = "Other"
	}
	section(&b, title, commandLines(cmd, ""))
	for _, s := range FlagSections(cmd) {
		section(&b, s.Title, flagLines(s.Flags))
	}
	if cmd.Annotations[GroupAnnotation] == "" {
		section(&b, "Global flags", flagLines(visibleFlags(cmd.InheritedFlags())))
	}
	if cmd.HasAvailableSubCommands() {
		fmt.Fprintf(&b, "\nRun `%s COMMAND --help` for details.\n", cmd.CommandPath())
	}
	return b.String()
}

func section(b *strings.Builder, title string, lines []string) {
	if len(lines) == 0 {
		return
	}
	if b.Len() > 0 {
		b.WriteByte('\n')
	}
	b.WriteString(title + ":\n" + strings.Join(lines, "\n") + "\n")
}

// commandLines lists the commands of one group.
func commandLines(cmd *cobra.Command, group string) []string {
	var lines []string
	for _, c := range cmd.Commands() {
		if c.IsAvailableCommand() && c.GroupID == group {
			lines = append(lines, fmt.Sprintf("  %-*s %s", c.NamePadding(), c.Name(), c.Short))
		}
	}
	return lines
}

func flagLines(flags []*pflag.Flag) []string {
	var left, texts []string
	width := 0
	for _, f := range flags {
		syntax, text := FlagHelp(f)
		name := "  " + syntax
		if f.Shorthand == "" {
			name = "    " + name
		}
		left, texts = append(left, name), append(texts, text)
		width = max(width, len(name))
	}
	var lines []string
	for i, text := range texts {
		start := left[i]
		for _, line := range output.Wrap(text, output.HelpWidth-width-2) {
			lines = append(lines, fmt.Sprintf("%-*s  %s", width, start, line))
			start = ""
		}
	}
	return lines
}

// FlagHelp returns the syntax of a flag, such as "-o, --output FORMAT", and its description.
func FlagHelp(f *pflag.Flag) (syntax, text string) {
	word, text := FlagUsage(f)
	syntax = strings.TrimRight("--"+f.Name+" "+word, " ")
	if f.Shorthand != "" {
		syntax = "-" + f.Shorthand + ", " + syntax
	}
	return syntax, text
}

// FlagUsage returns the placeholder for a flag's value, and the flag's description. The placeholder
// is the `quoted` word in the description. If there is no such word, the placeholder is derived
// from the flag's type.
func FlagUsage(f *pflag.Flag) (word, text string) {
	kind := f.Value.Type()
	word, text = pflag.UnquoteUsage(f)
	if !strings.Contains(f.Usage, "`") {
		switch kind {
		case "duration":
			word = "TIME"
		case "int", "int64", "uint8", "uint32", "uint64":
			word = "N"
		case "stringToString":
			word = "KEY=VALUE"
		case "string", "stringArray", "stringSlice":
			word = strings.ToUpper(f.Name[strings.LastIndexByte(f.Name, '-')+1:])
		}
	}
	value := f.DefValue
	if d, err := time.ParseDuration(value); err == nil && kind == "duration" {
		value = output.Duration(d)
	}
	switch value {
	case "", "0", "0s", "false", "[]":
	default:
		text += " (default " + value + ")"
	}
	return word, text
}

// SetUpHelp gives cobra's help command an example, like all other commands, and makes it reject
// unknown topics.
func SetUpHelp(root *cobra.Command) {
	root.InitDefaultHelpCmd()
	for _, cmd := range root.Commands() {
		if cmd.Name() != "help" {
			continue
		}
		cmd.Use, cmd.Short, cmd.Long = "help [COMMAND]", "Show help for a command", "Prints the same as COMMAND --help."
		cmd.Example = "  argon help machine create"
		cmd.Run = nil
		cmd.RunE = func(_ *cobra.Command, args []string) error {
			about, rest, err := root.Find(args)
			if err != nil || len(rest) > 0 {
				return NoArgs(about, rest)
			}
			return about.Help()
		}
	}
}
