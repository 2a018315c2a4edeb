package confirm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/term"

	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// ReadHidden prompts for a value on the terminal, without echo.
func ReadHidden(ctx context.Context, sess *session.Session, what string) ([]byte, error) {
	in, ok := sess.In.(*os.File)
	if !ok || !output.IsTerminal(in) {
		return nil, fmt.Errorf("cannot prompt for the %s, because standard input is not a terminal: "+
			"see --help for a flag that reads it", what)
	}
	terminal := int(in.Fd())
	was, err := term.GetState(terminal)
	if err != nil {
		return nil, err
	}
	fmt.Fprint(sess.Err, what+": ")
	defer fmt.Fprintln(sess.Err)
	var typed []byte
	read := make(chan error, 1)
	go func() { // If there is no input, this goroutine ends with the process.
		var err error
		typed, err = term.ReadPassword(terminal)
		read <- err
	}()
	select {
	case err := <-read:
		return typed, err
	case <-ctx.Done():
		return nil, errors.Join(ctx.Err(), term.Restore(terminal, was))
	}
}

// ReadHiddenTwice is like ReadHidden, but has the user repeat the value.
func ReadHiddenTwice(ctx context.Context, sess *session.Session, what string) ([]byte, error) {
	first, err := ReadHidden(ctx, sess, what)
	if err != nil {
		return nil, err
	}
	second, err := ReadHidden(ctx, sess, "repeat")
	if err == nil && !bytes.Equal(first, second) {
		err = errors.New("the two entered values do not match")
	}
	return first, err
}
