package machine

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// cloudInitFlags holds the flags that configure cloud-init.
type cloudInitFlags struct {
	user, hash        string
	keys              []string
	userData, network string // file names
	cloudInit         bool
}

func (b *cloudInitFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&b.user, "user", "", "user to create at first boot (default: the image's default user)")
	f.StringArrayVar(&b.keys, "ssh-key", nil, "SSH public key for the cloud-init user, or a file of keys (repeatable)")
	f.StringVar(&b.hash, "password-hash", "", "password `HASH` for the cloud-init user, as printed by openssl passwd -6")
	f.StringVar(&b.userData, "user-data", "", "`FILE` with user data for cloud-init")
	f.StringVar(&b.network, "network-config", "", "`FILE` with a network configuration for cloud-init")
	completion.Files(cmd, "ssh-key", "user-data", "network-config")
	f.BoolVar(&b.cloudInit, "cloud-init", false,
		"enable cloud-init even if no other cloud-init flag is set; it receives the machine's name")
}

// read returns the cloud-init configuration, or nil if no flag was given.
func (b *cloudInitFlags) read() (*argonv1.CloudInit, error) {
	if b.user == "" && b.hash == "" && len(b.keys) == 0 && b.userData == "" && b.network == "" && !b.cloudInit {
		return nil, nil
	}
	boot := &argonv1.CloudInit{User: b.user, PasswordHash: b.hash}
	for _, k := range b.keys {
		keys, err := readKeys(k)
		if err != nil {
			return nil, err
		}
		boot.SshKeys = append(boot.SshKeys, keys...)
	}
	var err error
	if boot.UserData, err = cliflag.ReadSmallFile("--user-data", b.userData); err != nil {
		return nil, err
	}
	boot.NetworkConfig, err = cliflag.ReadSmallFile("--network-config", b.network)
	return boot, err
}

// readKeys returns the SSH keys in arg, which is either a key or the name of a file of keys.
func readKeys(arg string) ([]string, error) {
	if strings.Contains(strings.TrimSpace(arg), " ") {
		if _, err := os.Stat(arg); err != nil {
			return []string{strings.TrimSpace(arg)}, nil
		}
	}
	text, err := cliflag.ReadSmallFile("--ssh-key", arg)
	if err != nil {
		return nil, err
	}
	var keys []string
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, "#") {
			keys = append(keys, line)
		}
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("--ssh-key %s: the file contains no keys", arg)
	}
	return keys, nil
}

func cloudInitCommand(sess *session.Session) *cobra.Command {
	var boot cloudInitFlags
	var none bool
	cmd := &cobra.Command{
		Use:   "cloud-init NAME",
		Short: "Change a machine's cloud-init configuration",
		Long: `Replaces a machine's entire cloud-init configuration, effective at its next
start. Cloud-init then treats the machine as a new instance and recreates users,
keys and host keys.`,
		Example: `  argon machine cloud-init web --user alice --ssh-key ~/.ssh/id_ed25519.pub
  argon machine cloud-init web --user-data web.yaml
  argon machine cloud-init web --none`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	boot.add(cmd)
	cmd.Flags().BoolVar(&none, "none", false, "remove the cloud-init configuration")
	var given *argonv1.CloudInit
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if given, err = boot.read(); err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		if none == (given != nil) {
			return command.Usagef(cmd, "specify either a cloud-init configuration or --none")
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Machines.SetCloudInit(ctx, &argonv1.SetCloudInitRequest{Name: args[0], CloudInit: given})
		if err != nil {
			return err
		}
		when := "when it starts"
		if res.GetMachine().GetStatus().GetAssignedServerId() != "" {
			when = "at its next start; it is running now"
		}
		fmt.Fprintf(sess.Err, "machine %s: the change takes effect %s\n", args[0], when)
		return printMachine(sess, *f, res.GetMachine())
	})
	return cmd
}
