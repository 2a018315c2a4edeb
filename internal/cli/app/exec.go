package app

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/events"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
	"github.com/argon-cluster/argon/internal/cli/workload"
)

// This file implements `argon app logs`, `exec` and `attach`.

func logsCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.ReadAppLogRequest{}
	var since cliflag.Time
	var style logStyle
	cmd := &cobra.Command{
		Use: "logs NAME", Short: "Show the logs of an app's instances",
		Long: `Shows the output of an app's instances, with the instance number before each
line. An instance's server keeps the last 8 to 16 MiB. The logs on a lost server
are lost with it.`,
		Example: "  argon app logs web\n  argon app logs web -f --instance 2\n  argon app logs web --since 10m",
		Args:    command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.App]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().BoolVarP(&req.Follow, "follow", "f", false, "follow the log output")
	cmd.Flags().Uint32VarP(&req.Lines, "lines", "n", 100,
		"number of recent lines to show per instance; 0 shows all, which is the default with --since")
	cmd.Flags().Uint32Var(&req.Instance, "instance", 0, "show only the logs of instance `N`")
	cmd.Flags().BoolVar(&style.raw, "raw", false,
		"print the output unchanged: without instance numbers, and with standard error as a separate stream")
	cmd.Flags().BoolVarP(&style.timestamps, "timestamps", "t", false, "show the time of each line")
	cmd.Flags().Var(&since, "since", "show only lines after `TIME`: a duration such as 1h, or a date with an optional time")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name, req.Since = args[0], since.At(sess.Now())
		if req.Since != nil && !cmd.Flags().Changed("lines") {
			req.Lines = 0 // With --since and no --lines, show every line since that time.
		}
		style.format = *f
		return appLog(ctx, sess, c, req, style)
	})
	return cmd
}

// logStyle selects how log lines are printed.
type logStyle struct {
	format          output.Format
	raw, timestamps bool
}

// appLog prints an app's log. When following, it resumes after the last line received from each
// instance.
func appLog(ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.ReadAppLogRequest, style logStyle) error {
	req.Bookmark, req.InstanceSince = req.GetFollow(), map[uint32]*timestamppb.Timestamp{}
	return watch.Resumable[argonv1.ReadAppLogRequest, argonv1.ReadAppLogResponse]{
		Open: c.Apps.ReadAppLog, Req: req, Finite: true,
		Show: func(l *argonv1.ReadAppLogResponse) error {
			if proto.Size(l) == 0 { // skip the empty bookmark response
				return nil
			}
			return printAppLine(sess, style, l)
		},
		Advance: func(l *argonv1.ReadAppLogResponse) bool {
			req.Lines = 0
			if l.GetTime() != nil {
				req.InstanceSince[l.GetInstance()] = timestamppb.New(l.GetTime().AsTime().Add(time.Nanosecond))
			}
			// The log stream may be resumed only after the server has sent a bookmark (an empty
			// response). A server that sends no bookmarks also ignores InstanceSince, the position
			// from which to resume.
			return proto.Size(l) == 0
		},
	}.Run(ctx)
}

func printAppLine(sess *session.Session, style logStyle, l *argonv1.ReadAppLogResponse) error {
	if style.format != output.Table {
		return events.PrintStreamed(sess, style.format, map[string]any{
			"instance": l.GetInstance(), "time": l.GetTime().AsTime(), "line": string(l.GetLine()),
			"error": l.GetErrorStream(), "missing": l.GetMissing(),
		})
	}
	if l.GetMissing() != "" {
		_, err := fmt.Fprintf(sess.Err, "%d | logs unavailable: %s\n", l.GetInstance(), l.GetMissing())
		return err
	}
	to, line := sess.Out, string(l.GetLine())
	if style.timestamps {
		line = l.GetTime().AsTime().Format(time.RFC3339Nano) + " " + line
	}
	switch {
	case !style.raw:
		line = fmt.Sprintf("%d | %s", l.GetInstance(), strings.TrimRight(line, "\r"))
	case l.GetErrorStream():
		to = output.Raw(sess.Err)
	default:
		to = output.Raw(sess.Out)
	}
	_, err := fmt.Fprintln(to, line)
	return err
}

func execCommand(sess *session.Session) *cobra.Command {
	start := &argonv1.ExecInAppRequest_Start{}
	cmd := ExecCommand(sess, &cobra.Command{
		Short: "Run a command in an instance of an app",
		Long: `Runs a command in one of the app's instances and exits with the command's exit
code. When run from a terminal, it allocates a terminal for the command.`,
		Example:           "  argon app exec web -- ls /\n  argon app exec db --instance 2 -- sh",
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.App]),
	}, catalog.KindApp, start)
	cmd.Flags().Uint32Var(&start.Instance, "instance", 0, "run the command in instance `N` (default: any running instance)")
	return cmd
}

// ExecCommand completes the exec command of apps or of machines. The command's flags set the fields of start.
func ExecCommand(sess *session.Session, cmd *cobra.Command, kind string, start *argonv1.ExecInAppRequest_Start) *cobra.Command {
	cmd.Use = "exec NAME -- COMMAND..."
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) < 2 {
			return command.Usagef(cmd, "specify the %s's NAME, and a COMMAND after --", kind)
		}
		return nil
	}
	cmd.Flags().StringVarP(&start.User, "user", "u", "", "run the command as `USER[:GROUP]` (default: the main process's user)")
	cmd.Flags().StringVar(&start.WorkDir, "workdir", "", "run the command in `DIR` (default: the main process's working directory)")
	var env workload.Env
	env.Add(cmd)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if start.Environment, err = env.Read(); err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		start.Name, start.Command = args[0], args[1:]
		code, err := Exec(ctx, sess, c, kind, start, sess.In)
		if err == nil && code != 0 {
			return &command.ExitError{Code: int(code)}
		}
		return err
	})
	return cmd
}

func attachCommand(sess *session.Session) *cobra.Command {
	start := &argonv1.ExecInAppRequest_Start{}
	cmd := &cobra.Command{
		Use: "attach NAME", Short: "Attach to an app's terminal; ctrl-] detaches",
		Long: `Shows an instance's output from now on and sends it your input. The app must
have a terminal (run --terminal). It keeps running when you detach with ctrl-].`,
		Example: "  argon app run game ./game --terminal\n  argon app attach game",
		Args:    command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.App]),
	}
	cmd.Flags().Uint32Var(&start.Instance, "instance", 0, "attach to instance `N` (default: any running instance)")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		ctx, leave := context.WithCancel(ctx)
		defer leave()
		start.Name = args[0]
		typed := sess.In
		if output.IsTerminal(sess.In) {
			typed = &detachReader{sess.In, leave}
		}
		_, err := Exec(ctx, sess, c, catalog.KindApp, start, typed)
		return workload.IgnoreDetach(ctx, err)
	})
	return cmd
}

// detachReader reads terminal input until the detach key is pressed.
type detachReader struct {
	io.Reader
	detach func()
}

func (l *detachReader) Read(p []byte) (int, error) {
	n, err := l.Reader.Read(p)
	if i := bytes.IndexByte(p[:n], workload.DetachKey); i >= 0 {
		l.detach()
		return i, io.EOF
	}
	return n, err
}

// Exec runs a command in an app or a machine. The command reads its input from the "typed" reader
// and writes to the session's output streams.
func Exec(
	ctx context.Context, sess *session.Session, c *client.Client, kind string, start *argonv1.ExecInAppRequest_Start, typed io.Reader,
) (code int32, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	in, _ := sess.In.(*os.File)
	if start.Terminal = output.IsTerminal(sess.In) && output.IsTerminal(sess.Out); start.GetTerminal() {
		old, err := term.MakeRaw(int(in.Fd()))
		if err != nil {
			return 0, fmt.Errorf("%s exec: set up terminal: %w", kind, err)
		}
		defer func() { _ = term.Restore(int(in.Fd()), old) }()
		start.Columns, start.Rows = terminalSize(in)
	}
	open := c.Apps.ExecInApp
	if kind == catalog.KindMachine {
		open = c.Machines.ExecInMachine
	}
	stream, err := open(ctx)
	if err != nil {
		return 0, err
	}
	defer stream.CloseResponse()
	var sending sync.Mutex
	send := func(r *argonv1.ExecInAppRequest) error {
		sending.Lock()
		defer sending.Unlock()
		return stream.Send(r)
	}
	if err := send(&argonv1.ExecInAppRequest{Start: start}); err != nil && !errors.Is(err, io.EOF) {
		return 0, err
	}
	if start.GetTerminal() {
		resized := make(chan os.Signal, 1)
		signal.Notify(resized, syscall.SIGWINCH)
		defer signal.Stop(resized)
		go func() {
			for {
				select {
				case <-resized:
					columns, rows := terminalSize(in)
					_ = send(&argonv1.ExecInAppRequest{Columns: columns, Rows: rows}) // Receive reports any error.
				case <-ctx.Done():
					return
				}
			}
		}()
	}
	go forwardInput(typed, send) // Not awaited, because a blocked terminal read ends only when the process exits.
	for {
		m, err := stream.Receive()
		if err != nil {
			return 0, err
		}
		if _, err := output.Raw(sess.Out).Write(m.GetOutput()); err != nil {
			return 0, err
		}
		if _, err := output.Raw(sess.Err).Write(m.GetErrorOutput()); err != nil {
			return 0, err
		}
		if m.GetEnded() {
			return m.GetCode(), nil
		}
	}
}

func terminalSize(f *os.File) (columns, rows uint32) {
	w, h, err := term.GetSize(int(f.Fd()))
	if err != nil {
		return 80, 24
	}
	return uint32(w), uint32(h)
}

func forwardInput(in io.Reader, send func(*argonv1.ExecInAppRequest) error) {
	buf := make([]byte, 256<<10)
	for {
		n, err := in.Read(buf)
		if n > 0 && send(&argonv1.ExecInAppRequest{Input: bytes.Clone(buf[:n])}) != nil {
			return
		}
		if err != nil {
			_ = send(&argonv1.ExecInAppRequest{InputEnds: true})
			return
		}
	}
}
