package confirm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// Flag holds the --yes flag, which skips the confirmation prompt.
type Flag struct{ Yes bool }

func (c *Flag) Add(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&c.Yes, "yes", false, "skip the confirmation prompt")
}

// Ask prints the given lines and asks the user to confirm by typing the given word. If stdin is not
// a terminal, --yes is required.
func Ask(ctx context.Context, sess *session.Session, c Flag, lines []string, word string) error {
	for _, line := range lines {
		fmt.Fprintln(sess.Err, line)
	}
	if c.Yes {
		return nil
	}
	if _, file := sess.In.(*os.File); file && !output.IsTerminal(sess.In) {
		return fmt.Errorf("not confirmed: pass --yes, or run this in a terminal and type %q", word)
	}
	fmt.Fprintf(sess.Err, "type %q to continue: ", word)
	switch typed, err := ReadLine(ctx, sess.In); {
	case err != nil:
		fmt.Fprintln(sess.Err) // End the prompt's line.
		return err
	case typed != word:
		return fmt.Errorf("not confirmed: you typed %q instead of %q", typed, word)
	}
	return nil
}

// maxLineBytes is the maximum length of an input line.
const maxLineBytes = 4096

// ReadLine reads one line and trims the surrounding whitespace. It returns early if ctx is done. In
// that case the blocked read stays pending until the process exits.
func ReadLine(ctx context.Context, r io.Reader) (string, error) {
	type answer struct {
		line string
		err  error
	}
	read := make(chan answer, 1)
	go func() {
		var line []byte
		var err error
		// Read one byte at a time so that no input after the line is consumed.
		for b := make([]byte, 1); err == nil && len(line) < maxLineBytes && !bytes.HasSuffix(line, []byte("\n")); {
			var n int
			n, err = r.Read(b)
			line = append(line, b[:n]...)
		}
		if errors.Is(err, io.EOF) {
			err = nil
		}
		read <- answer{strings.TrimSpace(string(line)), err}
	}()
	select {
	case a := <-read:
		return a.line, a.err
	case <-ctx.Done():
		return "", ctx.Err()
	}
}
