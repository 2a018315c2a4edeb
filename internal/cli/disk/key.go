package disk

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// encryption describes whether the cluster or the host unlocks a disk.
func encryption(v *argonv1.DiskView) string {
	switch {
	case v.GetDisk().GetKeyId() != "":
		return "yes"
	case v.GetDisk().GetEncrypted():
		return "by host"
	}
	return "no"
}

type keyResponse interface {
	proto.Message
	GetRecoveryKey() string
}

// keyCommand makes cmd print the key that a call returns.
func keyCommand(
	sess *session.Session, cmd *cobra.Command, call func(ctx context.Context, c *client.Client, server, disk string) (keyResponse, error),
) *cobra.Command {
	f := cliflag.AddFormat(cmd)
	cmd.Args, cmd.ValidArgsFunction = command.Takes("SERVER", "DISK"), completion.Args(sess, completion.ServerNames)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := call(ctx, c, args[0], args[1])
		if err != nil {
			return err
		}
		if *f != output.Table {
			return output.PrintData(sess.Out, *f, res)
		}
		_, err = fmt.Fprintln(sess.Out, res.GetRecoveryKey())
		return err
	})
	return cmd
}

func recoveryKeyCommand(sess *session.Session) *cobra.Command {
	return keyCommand(sess, &cobra.Command{
		Use:   "recovery-key SERVER DISK",
		Short: "Print the recovery key of an encrypted disk",
		Long: `Prints the passphrase that unlocks an encrypted disk without the cluster. You
need it if you restore a catalog that is older than the key.`,
		Example: "  argon disk recovery-key s1 d1",
	}, func(ctx context.Context, c *client.Client, server, disk string) (keyResponse, error) {
		return c.Servers.GetDiskRecoveryKey(ctx, &argonv1.GetDiskRecoveryKeyRequest{Name: server, Disk: disk})
	})
}

func rotateKeyCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "rotate-key SERVER DISK",
		Short: "Replace the key of an encrypted disk",
		Long: `Replaces the key of an encrypted disk while the disk stays in use, and prints
the new recovery key. The old recovery key and older catalog backups no longer
unlock the disk. If the command is interrupted, repeat it.`,
		Example: "  argon disk rotate-key s1 d1",
	}
	req := &argonv1.RotateDiskKeyRequest{}
	readKey := cliflag.AddRecoveryKey(cmd, "use the key in `FILE` for a disk that the cluster cannot unlock")
	cmd.PreRunE = func(*cobra.Command, []string) (err error) {
		req.RecoveryKey, err = readKey()
		return err
	}
	return keyCommand(sess, cmd, func(ctx context.Context, c *client.Client, server, disk string) (keyResponse, error) {
		req.Name, req.Disk = server, disk
		return session.CallWithProgress(ctx, sess, "replacing the key", c.Servers.RotateDiskKey, req)
	})
}
