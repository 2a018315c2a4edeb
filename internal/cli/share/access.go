package share

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

func allowCommand(sess *session.Session) *cobra.Command {
	change := accessChange{allow: true}
	cmd := change.command(sess, &cobra.Command{
		Use: "allow NAME CLIENT", Short: "Allow a machine or a range of addresses to mount a share",
		Long: `Grants access to a CLIENT, which is machine/NAME, an IP address or a CIDR.
"argon share show" prints the fstab entry to use there. An app gets access with
"argon app update --share".

NFS trusts the user IDs that a client sends, so whoever is root on an allowed
host can act as any user of the share.`,
		Example: "  argon share allow home machine/dev\n  argon share allow home 192.0.2.0/24 --read-only",
	})
	cmd.Flags().BoolVar(&change.readOnly, "read-only", false, "refuse writes from this client")
	return cmd
}

func denyCommand(sess *session.Session) *cobra.Command {
	return new(accessChange).command(sess, &cobra.Command{
		Use: "deny NAME CLIENT", Short: "Revoke a client's access to a share",
		Long: `Revokes the access of a CLIENT, which is machine/NAME, an IP address or a CIDR
that was allowed before. The client's connections are cut at once, and programs
that use the share there hang, so unmount it first.`,
		Example: "  argon share deny home machine/dev\n  argon share deny home 192.0.2.0/24",
	})
}

// accessChange grants or revokes a client's access.
type accessChange struct{ allow, readOnly bool }

// command completes cmd so that it makes the change.
func (a *accessChange) command(sess *session.Session, cmd *cobra.Command) *cobra.Command {
	cmd.Args, cmd.ValidArgsFunction = command.Takes("NAME", "CLIENT"), completion.Args(sess, completion.Names[*argonv1.Share])
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		if machine, ok := strings.CutPrefix(args[1], "machine/"); ok {
			err = a.applyToMachine(ctx, c, args[0], machine)
		} else {
			err = a.applyToCIDR(ctx, c, args[0], args[1])
		}
		if err != nil {
			return err
		}
		return printShare(ctx, sess, c, args[0], *f)
	})
	return cmd
}

func (a *accessChange) applyToCIDR(ctx context.Context, c *client.Client, name, cidr string) error {
	prefix, err := sharerecord.ParseCIDR(cidr)
	if err != nil {
		return command.WithAdvice(err, "for a machine, use machine/NAME")
	}
	_, err = update(ctx, c, &client.Change{Name: name, Spec: &argonv1.ShareSpec{}}, func(e *argonv1.ShareExport) error {
		i := slices.IndexFunc(e.GetAllow(), func(g *argonv1.ShareGrant) bool {
			p, _ := sharerecord.ParseCIDR(g.GetCidr())
			return p == prefix
		})
		switch {
		case a.allow && i < 0:
			e.Allow = append(e.Allow, &argonv1.ShareGrant{Cidr: prefix.String(), ReadOnly: a.readOnly})
		case a.allow:
			e.Allow[i].ReadOnly = a.readOnly
		case i < 0:
			return fmt.Errorf("share %s has no grant for exactly %s: see `argon share show %[1]s`", name, prefix)
		default:
			e.Allow = slices.Delete(e.Allow, i, i+1)
		}
		return nil
	})
	return err
}

func (a *accessChange) applyToMachine(ctx context.Context, c *client.Client, name, machine string) error {
	m, err := client.Get[*argonv1.Machine](ctx, c, machine)
	if err != nil {
		return err
	}
	mounts, isShare := m.GetSpec().GetShares(), func(use *argonv1.ShareMount) bool { return use.GetName() == name }
	switch has := slices.ContainsFunc(mounts, isShare); {
	case a.allow && !has:
		mounts = append(mounts, &argonv1.ShareMount{Name: name})
	case !a.allow && !has:
		return fmt.Errorf("machine %s has no grant for share %s: see `argon share show %[2]s`", machine, name)
	case !a.allow:
		mounts = slices.DeleteFunc(mounts, isShare)
	}
	for _, use := range mounts {
		if isShare(use) {
			use.ReadOnly = a.readOnly
		}
	}
	_, err = client.Set[*argonv1.Machine](ctx, c, &client.Change{
		Name: machine, Revision: m.GetMeta().GetRevision(), Fields: []string{"shares"},
		Spec: &argonv1.MachineSpec{Shares: mounts},
	})

	return err
}
