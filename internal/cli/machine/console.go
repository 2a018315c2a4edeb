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
		Short: "Use a machine's serial console; ctrl-] leaves it",
		Long: `Shows what the machine printed last on its serial console and what it prints
now, and sends it what is typed. That of a machine that is being started opens
when it runs; of one that is stopped, what it printed last is shown. ctrl-]
leaves. Without a terminal it copies standard input to the console and goes on
until interrupted.`,
		Example:           "  argon machine console web\n  argon machine console web </dev/null | grep login:",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.MachineNames),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			err := console(ctx, sess, c, args[0])
			if connect.CodeOf(err) != connect.CodeFailedPrecondition || !lastWords(ctx, sess, c, args[0]) {
				return err
			}
			return nil
		}),
	}
}

// console shows a machine's console until it is left or the machine is to stop. A
// connection that ends earlier, because a daemon is restarted or the machine runs
// on another server now, is made again, from where it ended.
func console(ctx context.Context, sess *session.Session, c *client.Client, name string) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	k := &consoleLink{client: c, name: name, out: output.Raw(sess.Out)}
	why, waits := k.waits(ctx)
	if waits {
		fmt.Fprintf(sess.Err, "machine %s does not run yet (%s): its console opens when it does; ctrl-] leaves\n", name, why)
	} else if err := k.open(ctx); err != nil {
		return err
	}
	restore, err := rawTerminal(sess, !waits)
	if err != nil {
		return err
	}
	defer restore()
	// Typing ends by itself when the process does: a read of the terminal
	// can't be interrupted.
	go typeInto(k, sess.In, cancel)
	if waits {
		if err := k.await(ctx); err != nil {
			return workload.IgnoreDetach(ctx, err)
		}
	}
	for {
		err = k.show()
		if ctx.Err() != nil || !k.again(ctx) {
			break
		}
	}
	return workload.IgnoreDetach(ctx, err)
}

// lastWords shows what a machine that does not run printed last, and reports whether
// there is something.
func lastWords(ctx context.Context, sess *session.Session, c *client.Client, name string) bool {
	log, err := client.Call(ctx, c.Machines.ReadConsoleLog, &argonv1.ReadConsoleLogRequest{Name: name})
	if err != nil {
		return false // that it does not run says more
	}
	_, err = sess.Out.Write(bytes.ReplaceAll(log.GetData(), []byte("\r"), nil))
	fmt.Fprintf(sess.Err, "\nmachine %s does not run; this is what it printed last\n", name)
	return err == nil
}

// rawTerminal hands every key to the machine, if a person is typing.
func rawTerminal(sess *session.Session, connected bool) (restore func(), err error) {
	f, ok := sess.In.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return func() {}, nil
	}
	if connected {
		fmt.Fprintln(sess.Err, "connected; ctrl-] leaves")
	}
	old, err := term.MakeRaw(int(f.Fd()))
	if err != nil {
		return nil, fmt.Errorf("machine console: setting up the terminal: %w", err)
	}
	return func() {
		_ = term.Restore(int(f.Fd()), old)
		fmt.Fprintln(sess.Err)
	}, nil
}

// typeInto sends what is typed, until the detach key.
func typeInto(k *consoleLink, in io.Reader, detach func()) {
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
			return // no more input; the output goes on
		}
	}
}
