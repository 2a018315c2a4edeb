package cli

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/argon-cluster/argon/internal/cli/command"
)

// Every command line in the help and the docs must parse.
func TestExamplesParse(t *testing.T) {
	walk(testRoot(), func(cmd *cobra.Command) {
		for line := range strings.Lines(strings.ReplaceAll(cmd.Example, "\\\n", "")) {
			check(t, cmd.CommandPath(), line, true)
		}
	})
	quoted := regexp.MustCompile("`argon [^`]+`")
	found := 0
	for _, page := range handWrittenPages(t) {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		joined := strings.ReplaceAll(string(text), "\\\n", " ")
		fence := "" // The line that opened the current code block.
		for line := range strings.Lines(joined) {
			switch trimmed := strings.TrimSpace(line); {
			case trimmed == "```" && fence != "":
				fence = ""
			case strings.HasPrefix(trimmed, "```"):
				fence = trimmed
			case fence == "```sh":
				found += check(t, page, line, true)
			}
		}
		for _, q := range quoted.FindAllString(joined, -1) {
			found += check(t, page, strings.Trim(q, "`"), false)
		}
	}
	if found < 80 {
		t.Errorf("only %d commands found in the docs", found)
	}
}

// handWrittenPages returns the paths of the documentation pages whose example commands must be up
// to date. It leaves out the generated reference and the historical records.
func handWrittenPages(t *testing.T) []string {
	t.Helper()
	var pages []string
	for _, pattern := range []string{"README.md", "ARCHITECTURE.md", "SECURITY.md", "docs/*.md", "docs/how-to/*.md", "docs/reference/*.md", "docs/internals/replication.md"} {
		matches, err := filepath.Glob("../../" + pattern)
		if err != nil || len(matches) == 0 {
			t.Fatalf("find pages %s: %d matches, error %v", pattern, len(matches), err)
		}
		pages = append(pages, matches...)
	}
	return slices.DeleteFunc(pages, func(page string) bool {
		return strings.HasSuffix(page, "reference/cli.md") || strings.HasSuffix(page, "reference/api.md")
	})
}

// expansion matches a shell expansion, which may expand to flags or to nothing.
var expansion = regexp.MustCompile(`\$\{[^}]*\}`)

// inQuotes matches a quoted string, which counts as one word.
var inQuotes = regexp.MustCompile(`"[^"]*"`)

// commandLine matches an argon command up to the next shell operator or comment.
var commandLine = regexp.MustCompile(`(?:^|\| |&& |\$\(|do |ssh \S+ )argon ([a-z-][^#&|<>();]*)`)

// check parses the argon commands in one line of text and returns how many it found. If the "whole"
// argument is false, the commands are only mentioned in prose, and are allowed to lack arguments.
func check(t *testing.T, where, line string, whole bool) int {
	t.Helper()
	line = strings.TrimSpace(line)
	if strings.HasPrefix(line, "argon: ") || strings.Contains(line, "…") || strings.Contains(line, "|rm") {
		return 0
	}
	found := 0
	for _, m := range commandLine.FindAllStringSubmatch(strings.TrimPrefix(line, "# "), -1) {
		words := inQuotes.ReplaceAllStringFunc(expansion.ReplaceAllString(m[1], ""), func(s string) string { return strings.ReplaceAll(s, " ", "_") })
		args := strings.Fields(strings.NewReplacer(`"`, "", `'`, "").Replace(words))
		if err := parseCommand(args, whole); err != nil {
			t.Errorf("%s: argon %s: %v", where, m[1], err)
		}
		found++
	}
	return found
}

// sharedRoot serves the commands without flags, which leave no state in it. Building a command tree
// is slow.
var sharedRoot = sync.OnceValue(testRoot)

// release lets the garbage collector free most of a command tree. Cobra keeps the flags that have
// completion functions in a global map, and some of them refer to their commands.
func release(cmd *cobra.Command) {
	for _, child := range cmd.Commands() {
		release(child)
	}
	cmd.ResetCommands()
}

// parseCommand finds the command and parses its flags and arguments without running it.
func parseCommand(args []string, whole bool) error {
	root := sharedRoot()
	if slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "-") }) {
		root = testRoot()
		defer release(root)
	}
	cmd, rest, err := root.Find(args)
	if err != nil {
		return err
	}
	var lacks *pflag.ValueRequiredError
	if err := cmd.ParseFlags(rest); err != nil && (whole || !errors.As(err, &lacks)) {
		return err
	}
	if whole {
		return cmd.ValidateArgs(cmd.Flags().Args())
	}
	if cmd.Annotations[command.GroupAnnotation] != "" && len(cmd.Flags().Args()) > 0 {
		return fmt.Errorf("unknown command %q", cmd.Flags().Args())
	}
	return nil
}
