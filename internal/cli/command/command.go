package command

import (
	"github.com/spf13/cobra"
)

// Group is a command that only holds others.
func Group(use, short, example string, commands ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{
		Use: use, Short: short, Example: example, Args: NoArgs, RunE: NeedsCommand,
		Annotations: map[string]string{GroupAnnotation: "yes"},
	}
	cmd.AddCommand(commands...)
	return cmd
}

// NoArgs refuses arguments, and names what may stand there instead.
func NoArgs(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	if !cmd.HasAvailableSubCommands() {
		return Usagef(cmd, "%q is one argument too many", args[0])
	}
	if near := hintFor(cmd, args[0]); near != "" {
		return Usagef(cmd, "no command %q, %s", args[0], near)
	}
	if near := cmd.SuggestionsFor(args[0]); len(near) > 0 {
		return Usagef(cmd, "no command %q, did you mean `%s %s`?", args[0], cmd.CommandPath(), near[0])
	}
	return Usagef(cmd, "no command %q", args[0])
}

// NeedsCommand is the body of a command that only holds others.
func NeedsCommand(cmd *cobra.Command, _ []string) error {
	cmd.SetOut(cmd.ErrOrStderr())
	_ = cmd.Help()
	return &UsageError{"a command is needed: choose one of those above"}
}

// Takes demands exactly these arguments, by name.
func Takes(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < len(names) {
			return Usagef(cmd, "%s is missing", names[len(args)])
		}
		if len(args) > len(names) {
			return Usagef(cmd, "%q is one argument too many", args[len(names)])
		}
		for i, arg := range args {
			if arg == "" {
				return Usagef(cmd, "%s is empty", names[i])
			}
		}
		return nil
	}
}

// TakesSome demands at least one argument.
func TakesSome(name string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return Usagef(cmd, "%s is missing", name)
		}
		return nil
	}
}

// Exclusive refuses flags that mean different things when given together.
func Exclusive(cmd *cobra.Command, one, other string) error {
	if cmd.Flags().Changed(one) && cmd.Flags().Changed(other) {
		return Usagef(cmd, "--%s and --%s given: choose one", one, other)
	}
	return nil
}

// GroupAnnotation marks commands that do nothing but hold others.
const GroupAnnotation = "argon-only-group"
