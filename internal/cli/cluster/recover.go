package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/server"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/cluster/recovery"
	"github.com/argon-cluster/argon/internal/daemon"
)

// This file implements `argon cluster backup|restore|recover|rejoin`.

func backupCommand(sess *session.Session) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "backup FILE|-",
		Short: "Back up the catalog (the cluster's database) to a file",
		Long: `Writes the catalog, with the records of all servers, volumes and machines, to a
file ("-" is standard output). Volume data is not included. The file contains
the cluster's keys: anyone who can read it can impersonate any server or
administrator.`,
		Example: `  argon cluster backup catalog.backup
  argon cluster backup - | ssh backup 'umask 77; cat > argon.backup'`,
		Args: command.Takes("FILE|-"),
	}
	cmd.Flags().BoolVar(&force, "force", false, "overwrite the file")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return backupCluster(ctx, sess, c, args[0], force)
	})
	return cmd
}

func backupCluster(ctx context.Context, sess *session.Session, c *client.Client, name string, force bool) error {
	if name == "-" {
		if output.IsTerminal(sess.Out) {
			return errors.New("cluster backup: standard output is a terminal: specify a file or redirect the output")
		}
		_, err := receiveBackup(ctx, c, output.Raw(sess.Out))
		return err
	}
	if err := transfer.CheckOverwrite(name, force); err != nil {
		return fmt.Errorf("cluster backup: %w", err)
	}
	f, err := os.CreateTemp(filepath.Dir(name), "."+filepath.Base(name)+".part-") // created with mode 0600
	if err != nil {
		return fmt.Errorf("cluster backup: %w", err)
	}
	size, err := receiveBackup(ctx, c, f)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	transfer.PrintWritten(sess, name, uint64(size))
	fmt.Fprintln(sess.Err, "the backup contains the cluster's keys: store it securely")
	return nil
}

func receiveBackup(ctx context.Context, c *client.Client, to io.Writer) (size int64, err error) {
	stream, err := c.Cluster.BackupCluster(ctx, &argonv1.BackupClusterRequest{})
	if err != nil {
		return 0, err
	}
	defer stream.Close()
	for stream.Receive() {
		n, err := to.Write(stream.Msg().GetData())
		size += int64(n)
		if err != nil {
			return size, fmt.Errorf("cluster backup: %w", err)
		}
	}
	return size, stream.Err()
}

// recoverFlags holds the flags of `argon cluster recover` and `argon cluster restore`.
type recoverFlags struct {
	yes, name, address string
	votersGone         bool
}

func (f *recoverFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.yes, "yes", "", "skip the confirmation by giving the cluster's `NAME`")
	cmd.Flags().BoolVar(&f.votersGone, "voters-gone", false,
		"confirm that all voters (etcd members) are permanently lost; required on a server that was never a voter")
}

func recoverCommand(sess *session.Session) *cobra.Command {
	var f recoverFlags
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Recover the cluster from this server after losing quorum",
		Long: `Makes this server the only voter of its cluster, using the newest records in its
data directory: its own etcd data if it was a voter, or an automatic backup. The
daemon must be stopped. The command shows which records it will use and what may
be lost, and asks for the cluster's name.

Use this only if the other voters are permanently lost. They are rejected from
then on, and any changes that only they have are lost. Use "argon cluster
rejoin" to bring back surviving servers with their replicas.`,
		Example: `  argon cluster recover
  argon --dir /srv/argon cluster recover --yes office`,
		Args: command.NoArgs,
	}
	f.add(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return recoverCluster(cmd.Context(), sess, "", f) }
	return cmd
}

func restoreCommand(sess *session.Session) *cobra.Command {
	var f recoverFlags
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore the cluster from a catalog backup",
		Long: `Restores a cluster from a file written by "argon cluster backup", with this
host's server as the only voter. The daemon must be stopped. With an empty data
directory, the host becomes a new server or replaces the one that --name gives.
Otherwise the command works like "argon cluster recover".`,
		Example: `  argon cluster restore catalog.backup
  argon cluster restore catalog.backup --name s1 --yes office`,
		Args: command.Takes("FILE"),
	}
	f.add(cmd)
	server.AddNameFlag(cmd, &f.name, "name of this server, if the data directory is empty")
	cmd.Flags().StringVar(&f.address, "address", "",
		"IP address or hostname of this server, if the data directory is empty (default: autodetected)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return recoverCluster(cmd.Context(), sess, args[0], f) }
	return cmd
}

func recoverCluster(ctx context.Context, sess *session.Session, file string, f recoverFlags) (err error) {
	stopped, err := daemon.OpenStopped(sess.Dir, file != "")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopped.Close()) }()
	r, err := stopped.PrepareRecovery(ctx, file, f.name, f.address, sess.Version, f.votersGone)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	name := r.State.Cluster.GetName()
	if f.yes != "" && f.yes != name {
		return fmt.Errorf("not confirmed: the cluster's name is %q, not %q", name, f.yes)
	}
	if err := confirm.Ask(ctx, sess, confirm.Flag{Yes: f.yes != ""}, recoveryLines(r), name); err != nil {
		return err
	}
	kept, err := r.Execute(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintf(sess.Out, "this server is now the only voter of cluster %s; start it\n", name)
	if kept != "" {
		fmt.Fprintf(sess.Out, "its previous state is saved in %s\n", kept)
	}
	fmt.Fprintln(sess.Out, "bring back surviving servers with `argon cluster rejoin`, and remove lost ones")
	fmt.Fprintln(sess.Out, "with `argon server rm NAME --force`. Client certificates must be reissued.")
	return nil
}

// workloadCounts formats the numbers of virtual machines and app instances.
func workloadCounts(st *catalog.State) string {
	copies := 0
	for m := range st.Machines.Values() {
		if record.IsInstance(m) {
			copies++
		}
	}
	return english.Plural(st.Machines.Len()-copies, "machine", "") + ", " + english.Plural(copies, "app instance", "")
}

// recoveryLines describes the planned recovery for the confirmation prompt.
func recoveryLines(r *recovery.Recovery) []string {
	st := r.State
	lines := []string{
		fmt.Sprintf("cluster %s (%s), incarnation %d", st.Cluster.GetName(), st.Cluster.GetId(), st.Cluster.GetIncarnation()),
		fmt.Sprintf("records: %s, revision %d", r.Source, st.Revision),
		fmt.Sprintf("they contain %s (%s), %s, %s", english.Plural(st.Servers.Len(), "server", ""), strings.Join(r.ServerNames(), ", "),
			english.Plural(st.Volumes.Len(), "volume", ""), workloadCounts(st)),
	}
	for _, err := range r.Skipped {
		lines = append(lines, fmt.Sprintf("skipped: %v", err))
	}
	lines = append(lines, "what may be lost:")
	for _, l := range r.Losses() {
		lines = append(lines, "  "+l)
	}
	return append(lines, "All other servers will be rejected. If a quorum of voters is still running,",
		"stop them first, or the cluster will split into two (split brain).")
}

func rejoinCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:   "rejoin ADDRESS TOKEN",
		Short: "Rejoin this server to a recovered cluster",
		Long: `Rejoins a server with its identity and replicas after the cluster was recovered
or restored without it. The daemon must be stopped; start it afterwards. ADDRESS
is any server of the recovered cluster, and TOKEN comes from
` + "`argon token create`" + ` on that server. "-" reads the token from standard input.`,
		Example: "  argon cluster rejoin 10.0.0.1 argon1.01J9ZK.4Tq9...",
		Args:    command.Takes("ADDRESS", "TOKEN"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return rejoinCluster(cmd.Context(), sess, args[0], args[1])
		},
	}
}

func rejoinCluster(ctx context.Context, sess *session.Session, address, token string) (err error) {
	if token == "-" {
		if token, err = confirm.ReadLine(ctx, sess.In); err != nil {
			return fmt.Errorf("cluster rejoin: read token from standard input: %w", err)
		}
	}
	stopped, err := daemon.OpenStopped(sess.Dir, false)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stopped.Close()) }()
	s, kept, err := stopped.Rejoin(ctx, address, token, sess.Version)
	if err != nil {
		return err
	}
	fmt.Fprintf(sess.Out, "server %s has rejoined the cluster; start it\n", s.GetMeta().GetName())
	fmt.Fprintf(sess.Out, "its previous state is saved in %s\n", kept)
	return nil
}
