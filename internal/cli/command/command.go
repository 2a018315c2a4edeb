package command

import (
	"github.com/spf13/cobra"
)

// Group returns a command that only contains subcommands.
func Group(use, short, example string, commands ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{
		Use: use, Short: short, Example: example, Args: NoArgs, RunE: NeedsCommand,
		Annotations: map[string]string{GroupAnnotation: "yes"},
	}
	cmd.AddCommand(commands...)
	return cmd
}

// NoArgs rejects positional arguments, and suggests a subcommand if one is similar.
func NoArgs(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}
	if !cmd.HasAvailableSubCommands() {
		return Usagef(cmd, "unexpected argument %q", args[0])
	}
	if near := hintFor(cmd, args[0]); near != "" {
		return Usagef(cmd, "unknown command %q, %s", args[0], near)
	}
	if near := cmd.SuggestionsFor(args[0]); len(near) > 0 {
		return Usagef(cmd, "unknown command %q, did you mean `%s %s`?", args[0], cmd.CommandPath(), near[0])
	}
	return Usagef(cmd, "unknown command %q", args[0])
}

// NeedsCommand is the run function of a command that only contains subcommands. It prints the help
// and returns a usage error.
func NeedsCommand(cmd *cobra.Command, _ []string) error {
	cmd.SetOut(cmd.ErrOrStderr())
	_ = cmd.Help()
	return &UsageError{"a command is required: choose one from the list above"}
}

// Takes requires exactly the named arguments.
func Takes(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < len(names) {
			return Usagef(cmd, "%s is missing", names[len(args)])
		}
		if len(args) > len(names) {
			return Usagef(cmd, "unexpected argument %q", args[len(names)])
		}
		for i, arg := range args {
			if arg == "" {
				return Usagef(cmd, "%s is empty", names[i])
			}
		}
		return nil
	}
}

// TakesOptional accepts the named arguments, with or without the last.
func TakesOptional(names ...string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) < len(names) {
			return Takes(names[:len(names)-1]...)(cmd, args)
		}
		return Takes(names...)(cmd, args)
	}
}

// TakesSome requires at least one argument.
func TakesSome(name string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return Usagef(cmd, "%s is missing", name)
		}
		return nil
	}
}

// Exclusive returns a usage error if both flags are set.
func Exclusive(cmd *cobra.Command, one, other string) error {
	if cmd.Flags().Changed(one) && cmd.Flags().Changed(other) {
		return Usagef(cmd, "--%s and --%s are mutually exclusive", one, other)
	}
	return nil
}

// GroupAnnotation marks commands that only contain subcommands.
const GroupAnnotation = "argon-only-group"
