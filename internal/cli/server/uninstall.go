package server

import (
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/daemon"
	"github.com/argon-cluster/argon/internal/host/install"
)

func uninstallCommand(sess *session.Session) *cobra.Command {
	var deleteData bool
	var yes confirm.Flag
	cmd := &cobra.Command{
		Use:   "uninstall",
		Short: "Stop this host's server and uninstall Argon",
		Long: `Stops the server, and removes the executable, the systemd unit, the kernel
settings and the shell completion. Packages such as QEMU stay installed.

The data directory is kept, so the server returns to its cluster if you install
Argon again. To retire a server, first run ` + "`argon server rm`" + ` on another server.`,
		Example: "  argon server uninstall\n  argon server uninstall --delete-data",
		Args:    command.NoArgs,
	}
	cmd.Flags().BoolVar(&deleteData, "delete-data", false,
		"also delete the data directory, with the server's identity, catalog and replicas")
	yes.Add(cmd)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed("server") {
			return command.Usagef(cmd, "--server does not apply: run this command on the host itself")
		}
		if !cmd.Flags().Changed("dir") {
			sess.Dir = client.DefaultDir // The installed server ignores $ARGON_DIR.
			return nil
		}
		_, err := os.Stat(sess.Dir)
		return err
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		word, data := "uninstall", fmt.Sprintf("The data in %s is kept.", sess.Dir)
		if deleteData {
			if err := daemon.CheckDeletable(sess.Dir); err != nil {
				return err
			}
			word, data = "delete", fmt.Sprintf("All data in %s is deleted. A volume whose only replica is there is lost.", sess.Dir)
		}
		lines := []string{"This stops the server on this host, and uninstalls Argon.", data}
		if err := confirm.Ask(cmd.Context(), sess, yes, lines, word); err != nil {
			return err
		}
		o := install.Options{Output: sess.Err, Progress: func(line string) { fmt.Fprintln(sess.Err, line) }}
		if err := install.Uninstall(cmd.Context(), o, func() error { return daemon.Retire(sess.Dir, deleteData) }); err != nil {
			return err
		}
		fmt.Fprintln(sess.Out, "Argon is uninstalled; a reboot resets the kernel settings and the network devices")
		return nil
	}
	return cmd
}
