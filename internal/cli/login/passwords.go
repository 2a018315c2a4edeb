package login

import (
	"bufio"
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// Passwords reads passwords and codes from the terminal, or one per line from standard input.
type Passwords struct {
	sess  *session.Session
	stdin bool
	lines *bufio.Scanner
}

// AddPasswordFlag defines --password-stdin.
func AddPasswordFlag(sess *session.Session, cmd *cobra.Command) *Passwords {
	p := &Passwords{sess: sess}
	cmd.Flags().BoolVar(&p.stdin, "password-stdin", false, "read the password from standard input instead of prompting")
	return p
}

// Read reads one value, which must not be empty.
func (p *Passwords) Read(ctx context.Context, what string) (string, error) {
	return p.read(ctx, what, confirm.ReadHidden)
}

// ReadNew reads a new password, twice if it is typed.
func (p *Passwords) ReadNew(ctx context.Context) (string, error) {
	return p.read(ctx, "new password", confirm.ReadHiddenTwice)
}

func (p *Passwords) read(
	ctx context.Context, what string, prompt func(context.Context, *session.Session, string) ([]byte, error),
) (_ string, err error) {
	var value []byte
	if p.stdin {
		p.lines = cmp.Or(p.lines, bufio.NewScanner(p.sess.In))
		p.lines.Scan()
		value, err = p.lines.Bytes(), p.lines.Err()
	} else {
		value, err = prompt(ctx, p.sess, what)
	}
	if err == nil && len(value) == 0 {
		err = fmt.Errorf("the %s is missing", what)
	}
	return string(value), err
}
