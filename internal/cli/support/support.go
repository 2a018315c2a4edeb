package support

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/google/renameio/v2"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/daemon"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/resource/support"
)

// NewCommand returns the "argon support" command.
func NewCommand(sess *session.Session) *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use:   "support",
		Short: "Collect a support bundle",
		Long: `Collects diagnostic data in one file: the log, version, metrics, and daemon
activity and memory profiles of each reachable server, and the cluster's records
and recent events. The bundle's README lists anything that is missing, and why.

The bundle contains no secrets, keys, tokens, environment values, command
arguments, cloud-init data, URL passwords, or contents of disks and memory. It
does contain the names, labels and addresses of servers, machines and volumes:
review it before you share it. If the local server is unreachable, its log is
read from its directory.`,
		Example: "  argon support\n  argon support -o fault.tar.gz\n  argon --server 10.0.0.2 support",
		Args:    command.NoArgs,
	}
	cmd.Flags().StringVarP(&file, "output", "o", "", "write to `FILE` (default argon-support-TIME.tar.gz in the current directory)")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		name := "argon-support-" + sess.Now().UTC().Format("20060102-150405")
		file = cmp.Or(file, name+".tar.gz")
		out, err := renameio.NewPendingFile(file, renameio.WithPermissions(0o600))
		if err != nil {
			return fmt.Errorf("support: %w", err)
		}
		defer out.Cleanup()
		missing, err := download(ctx, sess, c, name, out)
		err = errors.Join(err, ctx.Err())
		size, seekErr := out.Seek(0, io.SeekCurrent)
		if err = errors.Join(err, seekErr); err == nil {
			err = out.CloseAtomicallyReplace()
		}
		if err != nil {
			return fmt.Errorf("support: %w", err)
		}
		for _, m := range missing {
			fmt.Fprintln(sess.Err, "missing: "+m)
		}
		transfer.PrintWritten(sess, file, uint64(size))
		return nil
	})
	return cmd
}

// download writes a support bundle to w, and returns the items that are missing from the bundle.
func download(ctx context.Context, sess *session.Session, c *client.Client, dir string, w io.Writer) (missing []string, err error) {
	line := sess.StartProgress("requesting cluster state")
	defer line.Stop()
	stream, err := c.Cluster.GetSupportBundle(ctx, &argonv1.GetSupportBundleRequest{Directory: dir})
	if err != nil {
		return writeOffline(ctx, sess, err, dir, w)
	}
	defer stream.Close()
	started := false
	for ; stream.Receive(); started = true {
		m := stream.Msg()
		if m.GetProgress() != "" {
			line.Set(m.GetProgress())
		}
		if m.GetMissing() != "" {
			missing = append(missing, m.GetMissing())
		}
		if _, err := w.Write(m.GetData()); err != nil {
			return nil, err
		}
	}
	if err := stream.Err(); err != nil && !started {
		return writeOffline(ctx, sess, err, dir, w)
	}
	return missing, stream.Err()
}

// writeOffline is the fallback after a request for a support bundle has failed with the error
// "cause". If the local server is unreachable, writeOffline writes a bundle that contains only that
// server's log. Otherwise it returns the error.
func writeOffline(ctx context.Context, sess *session.Session, cause error, dir string, w io.Writer) (missing []string, err error) {
	var unreachable *client.UnreachableError
	if !errors.As(cause, &unreachable) || !unreachable.Local {
		return nil, cause
	}
	var log bytes.Buffer
	err = logfile.Read(ctx, daemon.LogDir(sess.Dir), logfile.Query{}, func(line string) error {
		log.WriteString(line + "\n")
		return nil
	})
	if err == nil && log.Len() == 0 {
		err = errors.New("no log found in " + daemon.LogDir(sess.Dir))
	}
	if err != nil {
		return nil, command.WithAdvice(cause, "read local log: %v", err)
	}
	b := support.NewBundle(w, dir, sess.Now())
	missing = []string{b.AddMissing("the cluster's state", command.DescribeError(cause))}
	return missing, errors.Join(b.Add("servers/this-server/argon.log", logfile.Redact(log.Bytes())), b.Close())
}
