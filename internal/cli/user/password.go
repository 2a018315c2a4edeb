package user

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/login"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// account returns the user that a command changes. It asks for the current password if that user is
// the caller.
func account(ctx context.Context, c *client.Client, passwords *login.Passwords, args []string) (name, current string, err error) {
	me, err := c.Auth.WhoAmI(ctx, &argonv1.WhoAmIRequest{})
	if err != nil {
		return "", "", err
	}
	self := me.GetUser().GetMeta().GetName()
	switch name = cmp.Or(append(args, self)...); {
	case name == "":
		err = errors.New("the admin socket does not belong to a user: name the user")
	case name == self && me.GetUser().GetStatus().GetHasPassword():
		current, err = passwords.Read(ctx, "current password")
	}
	return name, current, err
}

func passwordCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "password [NAME]", Short: "Change a password",
		Long: `Changes your password or, as a cluster admin, another user's. It ends the user's
other sessions, but leaves API tokens valid. To change your own password with
--password-stdin, give the current and the new password on two lines.`,
		Example: "  argon user password\n  argon user password alice",
		Args:    cobra.MaximumNArgs(1), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.User]),
	}
	passwords := login.AddPasswordFlag(sess, cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		name, current, err := account(ctx, c, passwords, args)
		if err != nil {
			return err
		}
		password, err := passwords.ReadNew(ctx)
		if err != nil {
			return err
		}
		if _, err := c.Auth.SetPassword(ctx,
			&argonv1.SetPasswordRequest{User: name, Password: password, CurrentPassword: current}); err != nil {
			return err
		}
		fmt.Fprintf(sess.Out, "password of %s changed\n", name)
		return nil
	})
	return cmd
}

func totpCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "totp [NAME]", Short: "Enable or disable two-factor authentication",
		Long: `Prints a secret for an authenticator app, and enables it once you enter a code.
The web console shows the secret as a QR code. A cluster admin can use --disable
for a user who has lost the authenticator.`,
		Example: "  argon user totp\n  argon user totp alice --disable",
		Args:    cobra.MaximumNArgs(1), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.User]),
	}
	passwords, disable := login.AddPasswordFlag(sess, cmd), cmd.Flags().Bool("disable", false, "remove the second factor")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		name, current, err := account(ctx, c, passwords, args)
		if err != nil {
			return err
		}
		req, state := &argonv1.SetTotpRequest{User: name, CurrentPassword: current}, "disabled"
		if !*disable {
			key, err := c.Auth.BeginTotp(ctx, &argonv1.BeginTotpRequest{User: name})
			if err != nil {
				return err
			}
			fmt.Fprintf(sess.Err, "add this secret to an authenticator app: %s\n", key.GetSecret())
			if req.Code, err = passwords.Read(ctx, "TOTP code"); err != nil {
				return err
			}
			req.Secret, state = key.GetSecret(), "enabled"
		}
		if _, err := c.Auth.SetTotp(ctx, req); err != nil {
			return err
		}
		fmt.Fprintf(sess.Out, "TOTP %s for %s\n", state, name)
		return nil
	})
	return cmd
}
