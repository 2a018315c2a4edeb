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

// cloudInitFlags say what a guest finds at its first boot.
type cloudInitFlags struct {
	user, hash        string
	keys              []string
	userData, network string // files
	cloudInit         bool
}

func (b *cloudInitFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&b.user, "user", "", "the user to make at the first boot (default: the image's own)")
	f.StringArrayVar(&b.keys, "ssh-key", nil, "public SSH key of that user, or a file with some; repeated")
	f.StringVar(&b.hash, "password-hash", "", "`HASH` of that user's password, as openssl passwd -6 makes it")
	f.StringVar(&b.userData, "user-data", "", "`FILE` with user data for cloud-init")
	f.StringVar(&b.network, "network-config", "", "`FILE` with a network configuration for cloud-init")
	completion.Files(cmd, "ssh-key", "user-data", "network-config")
	f.BoolVar(&b.cloudInit, "cloud-init", false, "tell cloud-init the machine's name, also without any of these")
}

// cloudInit is nil if nothing was given.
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

// readKeys takes a key itself, or the file that has some.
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
		return nil, fmt.Errorf("--ssh-key %s: there is no key in it", arg)
	}
	return keys, nil
}

func cloudInitCommand(sess *session.Session) *cobra.Command {
	var boot cloudInitFlags
	var none bool
	cmd := &cobra.Command{
		Use:   "cloud-init NAME",
		Short: "Change what cloud-init finds in a machine",
		Long: `Changes what cloud-init finds in a machine, from the machine's next start on. It
replaces all that was given before, and cloud-init takes the machine for a new
one: it makes users, keys and host keys again.`,
		Example: `  argon machine cloud-init web --user alice --ssh-key ~/.ssh/id_ed25519.pub
  argon machine cloud-init web --user-data web.yaml
  argon machine cloud-init web --none`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.MachineNames),
	}
	f := cliflag.AddFormat(cmd)
	boot.add(cmd)
	cmd.Flags().BoolVar(&none, "none", false, "take all of it away")
	var given *argonv1.CloudInit
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if given, err = boot.read(); err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		if none == (given != nil) {
			return command.Usagef(cmd, "say what cloud-init should find, or --none")
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Machines.SetCloudInit, &argonv1.SetCloudInitRequest{Name: args[0], CloudInit: given})
		if err != nil {
			return err
		}
		when := "when it starts"
		if res.GetMachine().GetMachine().GetAssignment().GetServerId() != "" {
			when = "when it starts next: now it runs"
		}
		fmt.Fprintf(sess.Err, "machine %s: the change takes effect %s\n", args[0], when)
		return printMachine(sess, *f, res.GetMachine())
	})
	return cmd
}
