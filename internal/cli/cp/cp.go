// Package cp implements "argon cp", and the copying of a Compose project's directories. Both run the program of package
// filetool in a container. Copying a volume's blocks belongs to package volume.
package cp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/app/container/filetool"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/host/tartree"
)

// location is a local path if kind is empty, and otherwise a path in an app, a system container, a volume or a share.
type location struct{ kind, name, path string }

var remoteLocation = regexp.MustCompile(`(?s)^(?:(app|machine|volume|share)/)?([a-z0-9-]+):/*(.*)$`)

func parseLocation(text string) location {
	m := remoteLocation.FindStringSubmatch(text)
	if m == nil {
		return location{path: text}
	}
	return location{cmp.Or(m[1], catalog.KindApp), m[2], "/" + m[3]}
}

// NewCommand returns the "argon cp" command.
func NewCommand(sess *session.Session) *cobra.Command {
	c := copier{sess: sess}
	cmd := &cobra.Command{
		Use:   "cp SOURCE DESTINATION",
		Short: "Copy files to or from a container, a volume or a share",
		Long: `Copies a file or a directory. Each side is a local path, APP:PATH,
machine/NAME:PATH, volume/NAME:PATH or share/NAME:PATH.

If DESTINATION is a directory, SOURCE is copied into it. To copy only the
contents of a directory, end SOURCE with "/.". Existing files are replaced.
Symbolic links inside a directory are copied as links.`,
		Example: `  argon cp web:/etc/nginx/nginx.conf .
  argon cp -a ./data/. volume/shop-data:/
  argon cp -a volume/photos:/ share/photos:/`,
		Args:              command.Takes("SOURCE", "DESTINATION"),
		ValidArgsFunction: cobra.FixedCompletions(nil, cobra.ShellCompDirectiveDefault),
	}
	cmd.Flags().BoolVarP(&c.owners, "archive", "a", false, "also copy owners, setuid bits and extended attributes")
	cmd.Flags().Uint32Var(&c.instance, "instance", 0, "use instance `N` of an app that has several")
	cmd.Flags().StringVarP(&c.user, "user", "u", root, "read and write the files in the cluster as `USER[:GROUP]`")
	var from, to location
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		switch from, to = parseLocation(args[0]), parseLocation(args[1]); {
		case from.kind == "" && to.kind == "":
			return command.Usagef(cmd, "one side must be APP:PATH, machine/NAME:PATH, volume/NAME:PATH or share/NAME:PATH")
		case from.kind == to.kind && from.name == to.name:
			return command.Usagef(cmd, "SOURCE and DESTINATION are in the same %s", from.kind)
		case from.path == "-" || to.path == "-":
			return command.Usagef(cmd, "standard input and output are not supported: use `argon app exec`")
		case c.instance != 0 && from.kind != catalog.KindApp && to.kind != catalog.KindApp:
			return command.Usagef(cmd, "--instance applies only to apps")
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, api *client.Client, args []string) error {
		c.client = api
		if err := c.copy(ctx, from, to); err != nil {
			return fmt.Errorf("copy %s to %s: %w", args[0], args[1], err)
		}
		return nil
	})
	return cmd
}

const root = "0"

// copier holds the options of one copy.
type copier struct {
	sess     *session.Session
	client   *client.Client
	user     string
	instance uint32
	owners   bool
}

// Seed copies the contents of a local directory, with their owners, to a volume or a share that is empty and that no
// app mounts. Otherwise it does nothing. An interrupted copy leaves the volume empty.
func Seed(ctx context.Context, sess *session.Session, api *client.Client, dir, kind, name string) error {
	c, to := copier{sess: sess, client: api, user: root}, location{kind, name, "/"}
	if users, err := c.appsMounting(ctx, to); err != nil || len(users) > 0 {
		return err
	}
	to, release, err := c.open(ctx, to, false)
	if err != nil {
		return err
	}
	defer release()
	err = c.stream(ctx, location{path: dir + "/."}, func(ctx context.Context, archive io.Reader) error {
		return c.run(ctx, to, filetool.Command(filetool.Seed, to.path), archive, io.Discard)
	})
	if errors.Is(err, filetool.ErrNotEmpty) {
		sess.Warn([]string{fmt.Sprintf("%s was not copied, because %s %s already has files, which the services will use: "+
			"to overwrite them, stop the services and run `argon cp -a %[1]s/. %[2]s/%[3]s:/`", dir, kind, name)})
		return nil
	}
	return err
}

func (c copier) copy(ctx context.Context, from, to location) error {
	if _, err := os.Lstat(from.path); err != nil && from.kind == "" {
		return errors.Unwrap(err)
	}
	if link, err := os.Readlink(to.path); err == nil && to.kind == "" { // An earlier copy from a container may have planted it.
		return fmt.Errorf("the destination is a symbolic link to %q: name that path instead", link)
	}
	source, releaseSource, err := c.open(ctx, from, true)
	if err != nil {
		return err
	}
	defer releaseSource()
	target, releaseTarget, err := c.open(ctx, to, false)
	if err != nil {
		return err
	}
	defer releaseTarget()
	operation, keep := filetool.Receive, tartree.Basic
	if c.owners {
		operation, keep = filetool.ReceiveOwned, tartree.Owners
	}
	return c.stream(ctx, source, func(ctx context.Context, archive io.Reader) error {
		if target.kind == "" {
			return filetool.Extract(archive, from.path, target.path, keep)
		}
		return c.run(ctx, target, filetool.Command(operation, from.path, target.path), archive, io.Discard)
	})
}

// stream passes the archive of an opened location to receive, and shows the progress.
func (c copier) stream(ctx context.Context, from location, receive func(context.Context, io.Reader) error) error {
	r, w := io.Pipe()
	counted := &progressWriter{to: w, line: c.sess.StartProgress("copying")}
	// A failure of the sender only ends the archive, so that the receiver can remove its incomplete file.
	sending, stopSender := context.WithCancelCause(ctx)
	defer stopSender(nil)
	var sender sync.WaitGroup
	sender.Go(func() {
		defer w.Close()
		if err := c.send(sending, from, counted); err != nil {
			stopSender(fmt.Errorf("source: %w", err))
		}
	})
	if err := receive(ctx, r); err != nil {
		stopSender(fmt.Errorf("destination: %w", err))
	}
	_ = r.Close()
	sender.Wait()
	counted.line.Stop()
	if err := context.Cause(sending); err != nil {
		return err
	}
	fmt.Fprintf(c.sess.Out, "%s transferred\n", output.Bytes(counted.bytes))
	return nil
}

func (c copier) send(ctx context.Context, from location, to io.Writer) error {
	if from.kind == "" {
		return filetool.Write(to, from.path)
	}
	return c.run(ctx, from, filetool.Command(filetool.Send, from.path), strings.NewReader(""), to)
}

// run runs an operation of package filetool in the container of an opened location.
func (c copier) run(ctx context.Context, at location, args []string, in io.Reader, out io.Writer) error {
	start := &argonv1.ExecInAppRequest_Start{Name: at.name, Command: args, User: c.user, WorkDir: "/"}
	switch at.kind {
	case catalog.KindApp:
		start.Instance = c.instance
	case catalog.KindMachine:
	default:
		start.Name, start.WorkDir, at.kind = at.jobName(), mountPath, catalog.KindApp
	}
	var message messageWriter
	switch code, err := app.Exec(ctx, &session.Session{In: in, Out: out, Err: &message}, c.client, at.kind, start, in); {
	case err != nil || code == 0:
		return err
	case code == filetool.ExitNotEmpty:
		return filetool.ErrNotEmpty
	case len(message) == 0:
		return fmt.Errorf("the copying process exited with status %d: the instance may be out of memory", code)
	}
	return errors.New(strings.TrimSpace(string(message)))
}

// messageWriter keeps the beginning of a container's error output.
type messageWriter []byte

func (m *messageWriter) Write(p []byte) (int, error) {
	const limit = 1000
	*m = append(*m, p[:min(len(p), limit-len(*m))]...)
	return len(p), nil
}

type progressWriter struct {
	to    io.Writer
	line  *output.Progress
	bytes uint64
	shown time.Time
}

func (w *progressWriter) Write(p []byte) (int, error) {
	if len(p) == 0 { // A pipe would deliver it.
		return 0, nil
	}
	n, err := w.to.Write(p)
	w.bytes += uint64(n)
	if time.Since(w.shown) >= time.Second {
		w.shown = time.Now()
		w.line.Set("copying: " + output.Bytes(w.bytes))
	}
	return n, err
}
