package machine

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"
	"golang.org/x/term"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/workload"
)

func consoleCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:   "console NAME",
		Short: "Attach to a machine's serial console; ctrl-] detaches",
		Long: `Shows the recent and live output of a machine's serial console and sends it your
input. If the machine is starting, the console opens once it runs. If it is
stopped, its last output is shown. Press ctrl-] to detach. Without a terminal,
the command copies standard input to the console and runs until interrupted.`,
		Example:           "  argon machine console web\n  argon machine console web </dev/null | grep login:",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			err := console(ctx, sess, c, args[0])
			if connect.CodeOf(err) != connect.CodeFailedPrecondition || !printRetainedLog(ctx, sess, c, args[0]) {
				return err
			}
			return nil
		}),
	}
}

// console attaches to a machine's console until the user detaches or the machine is stopped. If the
// connection drops, for example after a daemon restart or a migration, it reconnects and resumes
// where it left off.
func console(ctx context.Context, sess *session.Session, c *client.Client, name string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	k := &consoleLink{client: c, name: name, out: output.Raw(sess.Out)}
	why, waits := k.isStarting(ctx)
	if waits {
		fmt.Fprintf(sess.Err, "machine %s is not running yet (%s); waiting to open its console; ctrl-] detaches\n", name, why)
	} else if err := k.open(ctx); err != nil {
		return err
	}
	restore, err := rawTerminal(sess, !waits)
	if err != nil {
		return err
	}
	defer restore()
	// A terminal read cannot be interrupted, so this goroutine runs until the process exits.
	go forwardInput(k, sess.In, cancel)
	if waits {
		if err := k.await(ctx); err != nil {
			return workload.IgnoreDetach(ctx, err)
		}
	}
	for {
		err = k.copyOutput()
		if ctx.Err() != nil || !k.reconnect(ctx) {
			break
		}
	}
	return workload.IgnoreDetach(ctx, err)
}

// printRetainedLog prints the last console output of a machine that is not running, and reports
// whether there was any.
func printRetainedLog(ctx context.Context, sess *session.Session, c *client.Client, name string) bool {
	log, err := c.Machines.ReadConsoleLog(ctx, &argonv1.ReadConsoleLogRequest{Name: name})
	if err != nil {
		return false // The caller's "not running" error is more useful.
	}
	_, err = sess.Out.Write(bytes.ReplaceAll(log.GetData(), []byte("\r"), nil))
	fmt.Fprintf(sess.Err, "\nmachine %s is not running; this is its last console output\n", name)
	return err == nil
}

// rawTerminal puts the terminal, if there is one, in raw mode so that every keystroke is sent to
// the machine.
func rawTerminal(sess *session.Session, connected bool) (restore func(), err error) {
	f, ok := sess.In.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return func() {}, nil
	}
	if connected {
		fmt.Fprintln(sess.Err, "connected; ctrl-] detaches")
	}
	old, err := term.MakeRaw(int(f.Fd()))
	if err != nil {
		return nil, fmt.Errorf("machine console: set up terminal: %w", err)
	}
	return func() {
		_ = term.Restore(int(f.Fd()), old)
		fmt.Fprintln(sess.Err)
	}, nil
}

// forwardInput sends input to the console until the detach key is pressed.
func forwardInput(k *consoleLink, in io.Reader, detach func()) {
	buf := make([]byte, 1024)
	for {
		n, err := in.Read(buf)
		typed, _, left := bytes.Cut(buf[:n], []byte{workload.DetachKey})
		if len(typed) > 0 {
			k.send(typed)
		}
		if left {
			detach()
			return
		}
		if err != nil {
			return // Input has ended, but output continues.
		}
	}
}
