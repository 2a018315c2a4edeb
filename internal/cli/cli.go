// Package cli assembles the argon command tree and turns the result of a command into an exit code.
// It also holds the tests that exercise the whole CLI.
//
// The commands live in one subpackage per command group, such as machine, app and volume. These
// build on the shared packages session, command, cliflag, completion, output, confirm, query,
// watch, transfer and workload, none of which imports a command group's package.
package cli

import (
	"context"
	"io"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/access"
	"github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/apply"
	"github.com/argon-cluster/argon/internal/cli/backup"
	"github.com/argon-cluster/argon/internal/cli/balance"
	"github.com/argon-cluster/argon/internal/cli/bus"
	"github.com/argon-cluster/argon/internal/cli/checkpoint"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/cluster"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/cp"
	"github.com/argon-cluster/argon/internal/cli/dev"
	"github.com/argon-cluster/argon/internal/cli/devicepool"
	"github.com/argon-cluster/argon/internal/cli/disk"
	"github.com/argon-cluster/argon/internal/cli/events"
	"github.com/argon-cluster/argon/internal/cli/externalshare"
	"github.com/argon-cluster/argon/internal/cli/firewall"
	"github.com/argon-cluster/argon/internal/cli/floatingip"
	"github.com/argon-cluster/argon/internal/cli/helper"
	"github.com/argon-cluster/argon/internal/cli/image"
	"github.com/argon-cluster/argon/internal/cli/login"
	"github.com/argon-cluster/argon/internal/cli/machine"
	"github.com/argon-cluster/argon/internal/cli/network"
	"github.com/argon-cluster/argon/internal/cli/notifier"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/project"
	"github.com/argon-cluster/argon/internal/cli/registry"
	"github.com/argon-cluster/argon/internal/cli/route"
	"github.com/argon-cluster/argon/internal/cli/secret"
	"github.com/argon-cluster/argon/internal/cli/server"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/share"
	"github.com/argon-cluster/argon/internal/cli/sim"
	"github.com/argon-cluster/argon/internal/cli/snapshot"
	"github.com/argon-cluster/argon/internal/cli/store"
	"github.com/argon-cluster/argon/internal/cli/support"
	"github.com/argon-cluster/argon/internal/cli/task"
	"github.com/argon-cluster/argon/internal/cli/top"
	"github.com/argon-cluster/argon/internal/cli/user"
	"github.com/argon-cluster/argon/internal/cli/volume"
)

// Main runs one command and returns the process's exit code: 0 on success, 1 on failure, 2 for a
// usage error, and 3 for a server failure that a restart cannot fix. SIGINT and SIGTERM cancel the command.
func Main(args []string, version string, in io.Reader, out, errs io.Writer) int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal kills the process immediately
	out, errs = output.Escaper{W: out}, output.Escaper{W: errs}
	sess := &session.Session{In: in, Out: out, Err: errs, Version: buildVersion(version), Now: time.Now}
	root := NewRoot(sess)
	root.SetArgs(args)
	root.SetIn(in)
	root.SetOut(out)
	root.SetErr(errs)
	cmd, err := root.ExecuteContextC(ctx)
	code := exit(sess, err)
	printErrorDetail(sess, cmd, err)
	return code
}

// NewRoot returns the complete command tree. Its commands read and write through sess.
func NewRoot(sess *session.Session) *cobra.Command {
	root := &cobra.Command{
		Use:   "argon",
		Short: "Run virtual machines and apps on a cluster of Linux servers",
		Long: `Argon turns ordinary Linux servers into one cluster. Their disks form a
replicated store. Virtual machines and apps run on any server, and restart on
another one when their server is lost.

Commands connect to the server on this host (--dir selects one if there are
several), or to a remote cluster after "argon login".`,
		Example: `  argon server                 # on every server: run the daemon
  argon init                   # on the first server: create a cluster
  argon token create           # allow another server to join
  argon join 10.0.0.1 TOKEN    # on the other server
  argon demo                   # run a demo cluster on this host`,
		SilenceErrors: true,
		SilenceUsage:  true,
		Args:          command.NoArgs,
		RunE:          command.NeedsCommand,
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			cliflag.PrintSizeNotes(sess, cmd)
			return sess.Prepare(cmd)
		},
		Annotations: map[string]string{command.GroupAnnotation: "yes"},
	}
	flags := root.PersistentFlags()
	flags.StringVar(&sess.Dir, "dir", "", "data directory of the local server (default $ARGON_DIR or "+client.DefaultDir+")")
	flags.StringVar(&sess.Socket, "socket", "",
		"path of the local server's admin socket; needed only if the server was started with --run-dir")
	flags.StringVar(&sess.Server, "server", "",
		"connect over HTTPS to `HOST[:PORT]`, or to the first server in a comma-separated list that responds (default "+
			"$ARGON_SERVER, or the list saved in --certs)")
	flags.StringVar(&sess.Project, "project", "",
		"act in the project `NAME` (default $ARGON_PROJECT, the project saved with the login, or \"default\")")
	completion.Flag(sess, root, "project", completion.Names[*argonv1.Project])
	flags.StringVar(&sess.Certs, "certs", "",
		"`DIR` that holds the login or client certificate, and the server list for remote access (default $ARGON_CERTS or ~/.config/argon)")
	addGroup(root, "Workloads and resources", machine.NewCommand(sess), image.NewCommand(sess),
		registry.NewCommand(sess), volume.NewCommand(sess), share.NewCommand(sess), externalshare.NewCommand(sess),
		snapshot.NewCommand(sess), checkpoint.NewCommand(sess), backup.NewCommand(sess),
		app.NewCommand(sess), cp.NewCommand(sess), bus.NewCommand(sess), secret.NewCommand(sess, app.AwaitUpdates),
		apply.NewCommand(sess), apply.NewDiffCommand(sess), apply.NewDeleteCommand(sess), apply.NewGetCommand(sess),
		apply.NewEditCommand(sess), apply.NewExplainCommand(sess), apply.NewWaitCommand(sess),
		network.NewCommand(sess), floatingip.NewCommand(sess), firewall.NewCommand(sess),
		route.NewCommand(sess), route.NewDomainCommand(sess))
	addGroup(root, "Cluster", cluster.NewStatusCommand(sess), top.NewCommand(sess), events.NewCommand(sess),
		task.NewCommand(sess), events.NewLogsCommand(sess), notifier.NewCommand(sess), support.NewCommand(sess),
		server.NewCommand(sess), disk.NewCommand(sess), devicepool.NewCommand(sess), store.NewCommand(sess),
		cluster.NewInitCommand(sess), cluster.NewJoinCommand(sess),
		access.NewTokenCommand(sess), access.NewClientCommand(sess), cluster.NewCommand(sess), balance.NewCommand(sess),
		sim.NewCommand(sess), cluster.NewUpgradeCommand(sess))
	addGroup(root, "Users and projects", login.NewWebCommand(sess), login.NewCommand(sess),
		login.NewLogoutCommand(sess), login.NewWhoAmICommand(sess),
		project.NewCommand(sess), user.NewCommand(sess), user.NewGroupCommand(sess), user.NewRoleCommand(sess),
		login.NewTokenCommand(sess), login.NewSessionCommand(sess), login.NewOIDCCommand(sess), events.NewAuditCommand(sess))
	addGroup(root, "Demo and development", dev.NewDemoCommand(sess), dev.NewCommand(sess))
	root.AddCommand(versionCommand(sess), helper.NewTunnelCommand(), helper.NewTPMCommand(), helper.NewProxyCommand(sess),
		helper.NewShimCommand(sess), helper.NewSetupCommand(sess), helper.NewFileToolCommand(sess), helper.NewBrokerCommand(sess))
	root.AddCommand(helper.NewXenShimCommand(sess), helper.NewXenCleanupCommand(sess),
		helper.NewShareArchiveCommand(sess), helper.NewComposeCommand(sess), helper.NewDefinitionCommand(sess))
	root.SetFlagErrorFunc(command.FlagError)
	root.SetUsageFunc(command.PrintUsage)
	completion.SetUp(root)
	command.SetUpHelp(root)
	addAliases(root)
	addAllProjects(sess, root)
	trackStarted(sess, root)
	return root
}

func addGroup(root *cobra.Command, title string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: title, Title: title})
	for _, c := range commands {
		c.GroupID = title
	}
	root.AddCommand(commands...)
}

// addAliases adds common aliases to the ls and rm commands.
func addAliases(cmd *cobra.Command) {
	switch cmd.Name() {
	case "ls":
		cmd.Aliases = []string{"list"}
	case "rm":
		cmd.Aliases = []string{"remove", "delete"}
	}
	for _, c := range cmd.Commands() {
		addAliases(c)
	}
}

// trackStarted makes each command set sess.Started when it begins to run. Errors after that point
// are not reported as usage errors.
func trackStarted(sess *session.Session, cmd *cobra.Command) {
	if run := cmd.RunE; run != nil {
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			sess.Started = true
			return run(cmd, args)
		}
	}
	for _, c := range cmd.Commands() {
		trackStarted(sess, c)
	}
}

// addAllProjects adds --all-projects to the commands that list the objects of projects.
func addAllProjects(sess *session.Session, root *cobra.Command) {
	for _, name := range []string{
		"machine ls", "app ls", "volume ls", "share ls", "image ls", "secret ls", "floating-ip ls", "task ls",
		"firewall ls", "network ls", "role ls", "events", "audit", "top",
	} {
		cmd, _, _ := root.Find(strings.Fields(name))
		sess.AddAllProjectsFlag(cmd)
	}
}
