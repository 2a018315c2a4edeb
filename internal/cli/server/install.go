package server

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/install"
	"github.com/argon-cluster/argon/internal/host/luks"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// startupTimeout is how long a newly started server may take to respond.
const startupTimeout = 30 * time.Second

// installFlags holds the options of "argon server install".
type installFlags struct {
	init                               bool
	join, token                        string
	cluster, name, zone, address, data string
	witness, minimal                   bool
	completion, ceph, hypervisor       string
	encrypt, recoveryKey               string
	emulators                          []string
	// packages are the Debian packages of the emulators.
	packages []install.Dependency
}

func installCommand(sess *session.Session) *cobra.Command {
	n := &installFlags{}
	cmd := &cobra.Command{
		Use:   "install",
		Short: "Install Argon on this host and start the server",
		Long: `Installs Argon as a service on this host and starts it. This installs the
executable, a systemd unit, kernel settings, shell completion, and missing
packages such as QEMU. --init then creates a cluster, and --join joins one. The
command is idempotent. Running it from a newer executable upgrades the server
while its machines keep running.

To add servers, run the command that ` + "`argon token create`" + ` prints. It downloads
the executable from the cluster.`,
		Example: `  ./argon server install --init
  ./argon server install --init --name s1 --zone rack1
  ./argon server install --join 10.0.0.1 --token argon1.01J9ZK.4Tq9...
  ./argon server install                  # install or upgrade only`,
		Args: command.NoArgs,
	}
	flags := cmd.Flags()
	flags.BoolVar(&n.init, "init", false, "create a cluster with this server as its first member")
	flags.StringVar(&n.cluster, "cluster-name", "argon", "name of the cluster that --init creates")
	flags.StringVar(&n.join, "join", "", "join the cluster of the server at `ADDRESS`")
	flags.StringVar(&n.token, "token", "-", "join token, or - to read it from standard input")
	flags.StringVar(&n.ceph, "ceph", "",
		"also install Ceph's packages for this `ROLE`: client (use Ceph stores) or server (also run Ceph's daemons)")
	flags.StringVar(&n.hypervisor, "hypervisor", "qemu", "hypervisor to install: qemu, or xen, which takes effect after a reboot")
	flags.StringSliceVar(&n.emulators, "emulator", nil,
		"also install QEMU and the firmware for machines of these `ARCHITECTURES`, such as aarch64,s390x")
	flags.BoolVar(&n.minimal, "minimal", false, "do not install the packages for UEFI, TPM, disk health, disk encryption and file restore")
	flags.StringVar(&n.encrypt, "encrypt", "", "format this empty `DEVICE` for the data directory, encrypted and unlocked by the TPM")
	readKey := cliflag.AddRecoveryKey(cmd,
		"unlock the device of --encrypt with the key in `FILE`, enroll the TPM again, and replace the key")
	completion.Words(cmd, "hypervisor", "qemu", "xen")
	completion.Words(cmd, "emulator", cliflag.Architectures()...)
	AddJoinFlags(cmd, &n.name, &n.zone, &n.address, &n.data, &n.witness)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if n.recoveryKey, err = readKey(); err != nil {
			return err
		}
		switch {
		case flags.Changed("ceph") && n.ceph != "client" && n.ceph != "server":
			return command.Usagef(cmd, "invalid --ceph %q (want client or server)", n.ceph)
		case n.init && n.join != "":
			return command.Usagef(cmd, "--init and --join are mutually exclusive")
		case n.join == "" && flags.Changed("token"):
			return command.Usagef(cmd, "--token requires --join")
		case n.encrypt == "" && (flags.Changed("encrypt") || n.recoveryKey != ""):
			return command.Usagef(cmd, "name the device with --encrypt")
		case !n.init && flags.Changed("cluster-name"):
			return command.Usagef(cmd, "--cluster-name requires --init")
		}
		return n.checkHypervisors(cmd)
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var script strings.Builder
		if err := cmd.Root().GenBashCompletionV2(&script, true); err != nil {
			return err
		}
		n.completion = script.String()
		return installServer(cmd.Context(), sess, n)
	}
	return cmd
}

// checkHypervisors validates --hypervisor and --emulator, and sets n.packages.
func (n *installFlags) checkHypervisors(cmd *cobra.Command) error {
	switch xen := n.hypervisor == "xen"; {
	case !xen && n.hypervisor != "qemu":
		return command.Usagef(cmd, "invalid --hypervisor %q (want qemu or xen)", n.hypervisor)
	case xen && host.Architecture() != record.X86:
		return command.Usagef(cmd, "--hypervisor xen requires an x86-64 host")
	case n.witness && (xen || len(n.emulators) > 0):
		return command.Usagef(cmd, "a witness runs no machines, so it needs no --hypervisor or --emulator")
	}
	for _, name := range append(n.emulators, runtime.GOARCH) {
		var a cliflag.Architecture
		if err := a.Set(name); err != nil {
			return command.Usagef(cmd, "--emulator %v", err)
		}
		board := hardware.BoardOf(argonv1.Architecture(a))
		for i, pkg := range board.Packages {
			n.packages = append(n.packages, install.Dependency{File: []string{board.Emulator, board.FirmwareFile}[i], Package: pkg})
		}
	}
	return nil
}

// installServer installs and starts the server, and creates or joins a cluster if requested.
func installServer(ctx context.Context, sess *session.Session, n *installFlags) error {
	token := ""
	if n.join != "" {
		var err error
		// Read the token first, so that any prompt for it appears before the slow package
		// installation.
		if token, err = ReadToken(ctx, sess, n.token); err != nil {
			return err
		}
	}
	started, err := install.Run(ctx, install.Options{
		Witness: n.witness, Minimal: n.minimal, CephClient: n.ceph != "", CephServer: n.ceph == "server",
		Xen: n.hypervisor == "xen", Emulators: n.packages, Completion: n.completion, Output: sess.Err,
		Encryption: n.encryption(sess),
		Progress:   func(line string) { fmt.Fprintln(sess.Err, line) },
	})
	switch {
	case err != nil:
		return err
	case !started && (n.init || n.join != ""):
		return errors.New("install: installed, but cannot start the server because systemd is not running: " +
			"once the server runs, use `argon init` or `argon join`")
	case !started:
		return nil
	}
	c, err := client.Dial(client.Options{Socket: client.SocketPath(client.DefaultDir)})
	if err != nil {
		return err
	}
	defer c.Close()
	state, err := waitForServer(ctx, sess, c)
	if err != nil {
		return err
	}
	return initOrJoin(ctx, sess, c, n, token, state)
}

// encryption returns the options of --encrypt, or nil.
func (n *installFlags) encryption(sess *session.Session) *install.Encryption {
	if n.encrypt == "" {
		return nil
	}
	id, _, err := identity.Dir(client.DefaultDir).Load()
	return &install.Encryption{
		Device: n.encrypt, RecoveryKey: luks.Key(n.recoveryKey), Configured: id != nil || err != nil,
		ShowKey: func(key luks.Key) {
			fmt.Fprintf(sess.Out, "Save the recovery key of the data directory outside the cluster. It is not shown again:\n%s\n", key)
		},
	}
}

// waitForServer waits until the newly started server responds.
func waitForServer(ctx context.Context, sess *session.Session, c *client.Client) (*argonv1.StatusResponse, error) {
	defer sess.StartProgress("starting the server").Stop()
	ctx, cancel := context.WithTimeout(ctx, startupTimeout)
	defer cancel()
	for {
		s, err := c.Cluster.Status(ctx, &argonv1.StatusRequest{})
		if err == nil {
			return s, nil
		}
		if backoff.Sleep(ctx, 100*time.Millisecond) != nil {
			return nil, fmt.Errorf("install: the server was started but does not respond: see `journalctl -u argon`: %w", err)
		}
	}
}

// initOrJoin creates or joins a cluster, unless the server is already a member of one.
func initOrJoin(
	ctx context.Context, sess *session.Session, c *client.Client, n *installFlags, token string,
	now *argonv1.StatusResponse,
) error {
	switch {
	case now.GetState() != argonv1.ClusterState_CLUSTER_STATE_UNCONFIGURED:
		fmt.Fprintln(sess.Out, "the server is running and is a member of a cluster; see `argon status`")
		return nil
	case n.init:
		res, err := session.CallWithProgress(ctx, sess, "creating the cluster", c.Cluster.Init, &argonv1.InitRequest{
			ClusterName: n.cluster, ServerName: n.name, Zone: n.zone, Address: n.address, DataAddress: n.data, Witness: n.witness,
		})
		if err != nil {
			return err
		}
		PrintCreated(sess, res)
	case n.join != "":
		res, err := session.CallWithProgress(ctx, sess, "joining "+n.join, c.Cluster.Join, &argonv1.JoinRequest{
			Address: n.join, Token: token, ServerName: n.name, Zone: n.zone, OwnAddress: n.address, DataAddress: n.data, Witness: n.witness,
		})
		if err != nil {
			return err
		}
		PrintJoined(sess, res)
	default:
		fmt.Fprintln(sess.Out, "the server is running; create a cluster with `argon init` or join one with `argon join`")
	}
	return nil
}
