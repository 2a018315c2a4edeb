package server

import (
	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon server" command.
func NewCommand(sess *session.Session) *cobra.Command {
	cmd := command.Group("server", "Run and manage servers",
		`  argon server                                    # run this host's server
  argon server --dir /srv/argon --address 10.0.0.1
  argon server install --init                     # run it under systemd
  argon server ls`,
		installCommand(sess), listCommand(sess), showCommand(sess), drainCommand(sess), activateCommand(sess),
		setCommand(sess), meetCommand(sess),
		confirmOffCommand(sess), removeCommand(sess), uninstallCommand(sess))
	cmd.Long = `Runs this host's server until it is interrupted. A new server waits for
"argon init" or "argon join". It runs as two processes: the supervisor, which
fences the local machines when the server is cut off, and the daemon, which does
everything else and is restarted if it exits. An interrupt stops both processes
and the machines.`
	cmd.Annotations = nil // unlike other groups, this command has its own action
	f := &serverFlags{}
	f.add(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return runServer(sess, cmd, f) }
	return cmd
}
