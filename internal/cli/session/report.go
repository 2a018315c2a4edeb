package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
)

// PrintError prints an error, wrapped on a terminal and as a single line otherwise.
func (s *Session) PrintError(err error) {
	text := "argon: " + command.DescribeError(err)
	if s.projectFlag {
		text = command.InProject(text, s.Project)
	}
	if output.IsTerminal(s.Err) {
		text = strings.Join(output.WrapWords(phrases(text), output.Width(s.Err)), "\n")
	}
	fmt.Fprintln(s.Err, text)
}

// phrases splits text into words, but keeps `quoted` commands intact so that they can be copied.
func phrases(text string) (list []string) {
	open := false
	for _, word := range strings.Fields(text) {
		if open {
			list[len(list)-1] += " " + word
		} else {
			list = append(list, word)
		}
		open = open != (strings.Count(word, "`")%2 == 1)
	}
	return list
}

// StartProgress shows text with a spinner on standard error until Stop is called.
func (s *Session) StartProgress(text string) *output.Progress { return output.NewProgress(s.Err, text) }

// ForEach calls the "do" function for each name. After each successful call it prints the "done"
// format string, with the name as the argument. A failed call does not stop the loop. ForEach
// returns the last error and prints any earlier errors.
func (s *Session) ForEach(names []string, done string, do func(name string) error) (last error) {
	for _, name := range names {
		err := do(name)
		if errors.Is(err, context.Canceled) {
			return err
		}
		if err == nil {
			fmt.Fprintf(s.Out, done+"\n", name)
		}
		last = s.LastError(last, err)
	}
	return last
}

// Warn prints the warnings that the server returned.
func (s *Session) Warn(warnings []string) {
	for _, w := range warnings {
		fmt.Fprintln(s.Err, "warning: "+w)
	}
}

// LastError returns the last error that is not nil, and prints the earlier ones without repetitions.
func (s *Session) LastError(errs ...error) (last error) {
	for _, err := range errs {
		if err != nil && last != nil && err.Error() != last.Error() {
			s.PrintError(last)
		}
		last = cmp.Or(err, last)
	}
	return last
}
