package main

import (
	"fmt"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
)

// manPages returns a section 1 man page for each visible command, by file name.
func manPages(root *cobra.Command) map[string]string {
	pages := map[string]string{}
	for _, cmd := range allCommands(root) {
		pages[pageName(cmd)+".1"] = manPage(cmd)
	}
	return pages
}

func manPage(cmd *cobra.Command) string {
	var b strings.Builder
	fmt.Fprintf(&b, ".TH %s 1 \"\" Argon \"Argon Manual\"\n", roff(strings.ToUpper(pageName(cmd))))
	fmt.Fprintf(&b, ".SH NAME\n%s \\- %s\n", roff(pageName(cmd)), roff(cmd.Short))
	b.WriteString(".SH SYNOPSIS\n" + roffBlock(strings.Join(command.Synopsis(cmd), "\n")))
	if cmd.Long != "" {
		b.WriteString(".SH DESCRIPTION\n")
	}
	for i, p := range paragraphs(cmd.Long) {
		if i > 0 {
			b.WriteString(".PP\n")
		}
		if isPreformatted(p) {
			b.WriteString(roffBlock(p))
		} else {
			b.WriteString(roff(p) + "\n")
		}
	}
	if len(cmd.Aliases) > 0 {
		b.WriteString(".SH ALIASES\n" + roff(strings.Join(cmd.Aliases, ", ")) + "\n")
	}
	for i, c := range subcommands(cmd) {
		if i == 0 {
			b.WriteString(".SH COMMANDS\n")
		}
		fmt.Fprintf(&b, ".TP\n.BR %s (1)\n%s\n", roff(pageName(c)), roff(c.Short))
	}
	sections := command.FlagSections(cmd)
	if len(sections) > 0 {
		b.WriteString(".SH OPTIONS\n")
	}
	for _, section := range sections {
		if len(sections) > 1 {
			b.WriteString(".SS " + roff(section.Title) + "\n")
		}
		for _, f := range section.Flags {
			syntax, text := command.FlagHelp(f)
			fmt.Fprintf(&b, ".TP\n\\fB%s\\fR\n%s\n", roff(syntax), roff(text))
		}
	}
	b.WriteString(".SH EXAMPLES\n" + roffBlock(unindent(cmd.Example)))
	if cmd.HasParent() {
		b.WriteString(".SH SEE ALSO\n")
		for p := cmd.Parent(); p.HasParent(); p = p.Parent() {
			fmt.Fprintf(&b, ".BR %s (1),\n", roff(pageName(p)))
		}
		fmt.Fprintf(&b, ".BR %s (1)\nfor the options of every command.\n", cmd.Root().Name())
	}
	return b.String()
}

// roffEscapes maps special characters to their roff escapes. Without escaping, roff would interpret
// these characters or replace them with typographic ones. A command copied from a man page would
// then not work in a shell.
var roffEscapes = map[rune]string{'\\': `\e`, '-': `\-`, '\'': `\(aq`, '`': `\(ga`, '~': `\(ti`, '^': `\(ha`}

// roff escapes plain text for a man page.
func roff(text string) string {
	var b strings.Builder
	lineStart := true
	for _, r := range text {
		switch {
		case roffEscapes[r] != "":
			b.WriteString(roffEscapes[r])
		case r == '.' && lineStart: // a leading dot would start a roff request
			b.WriteString(`\&.`)
		case r > unicode.MaxASCII:
			fmt.Fprintf(&b, `\[u%04X]`, r)
		default:
			b.WriteRune(r)
		}
		lineStart = r == '\n'
	}
	return b.String()
}

// roffBlock returns text as a block that keeps its line breaks.
func roffBlock(text string) string { return ".nf\n" + roff(text) + "\n.fi\n" }
