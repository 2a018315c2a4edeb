// Package store implements "argon store", which manages Ceph stores. It parses arguments and Ceph's
// configuration files, and prints results. Validation belongs in resource/stores.
package store

import (
	"context"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// NewCommand returns the "argon store" command.
func NewCommand(sess *session.Session) *cobra.Command {
	cmd := command.Group("store", "Manage Ceph stores",
		`  argon store create big --disk s1:/dev/sdb --disk s2:/dev/sdb --disk s3:/dev/sdb
  argon store add old --conf ceph.conf --keyring argon.keyring --pool rbd
  argon store ls`,
		createCommand(sess), addCommand(sess), listCommand(sess), showCommand(sess), setCommand(sess), removeCommand(sess))
	cmd.Long = `A Ceph store spreads volumes and shares over many disks. Argon either deploys
Ceph on its own servers or connects to an existing Ceph cluster. The built-in
stores "mirror" and "local" need no setup and are not listed.`
	return cmd
}

func createCommand(sess *session.Session) *cobra.Command {
	spec := &argonv1.StoreSpec{}
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Deploy Ceph on the cluster's servers",
		Long: `Formats the given devices and runs Ceph's daemons on the cluster's servers. A
device that holds data or is in use is rejected. Add and remove disks later with
"argon disk".`,
		Example: "  argon store create big --disk s1:/dev/sdb --disk s2:/dev/sdb --disk s3:/dev/sdb",
	}
	cmd.Flags().StringArrayVar(&spec.Disks, "disk", nil, "empty block device, as `SERVER:PATH` (repeatable)")
	cmd.Flags().BoolVar(&spec.Encrypted, "encrypt", false, "encrypt all disks of the store with LUKS2")
	cmd.Flags().Uint32Var(&spec.Replicas, "replicas", 0,
		"store `N` replicas of all data: 1, 2 or 3 (default 3, or the number of servers with disks if lower)")
	return creation(sess, cmd, func() (*argonv1.Store, error) {
		if len(spec.GetDisks()) == 0 {
			return nil, command.Usagef(cmd, "at least one --disk is required")
		}
		return &argonv1.Store{Meta: &argonv1.Meta{}, Spec: spec}, cliflag.CheckReplicas(cmd, spec.GetReplicas())
	})
}

func addCommand(sess *session.Session) *cobra.Command {
	var conf, keyring string
	to := &argonv1.CephConnection{}
	cmd := &cobra.Command{
		Use: "add NAME", Short: "Connect to an existing Ceph cluster",
		Long: `Tests access to an existing Ceph cluster and adds it as a store. The key is
stored encrypted. The Ceph user must be allowed to blocklist clients.`,
		Example: "  argon store add big --conf ceph.conf --keyring argon.keyring --pool rbd",
	}
	cmd.Flags().StringVar(&conf, "conf", "", "ceph.conf `FILE` from which to read mon_host and fsid")
	cmd.Flags().StringVar(&to.Pool, "pool", "", "existing `POOL` for volumes")
	cmd.Flags().StringVar(&to.FileSystem, "fs", "", "`NAME` of an existing CephFS file system for shares")
	addKeyringFlags(cmd, &keyring, &to.User)
	completion.Files(cmd, "conf")
	return creation(sess, cmd, func() (*argonv1.Store, error) {
		if conf == "" || keyring == "" || to.GetPool() == "" {
			return nil, command.Usagef(cmd, "--conf, --keyring and --pool are required")
		}
		text, err := cliflag.ReadSmallFile("--conf", conf)
		if err != nil {
			return nil, err
		}
		warnings, err := parseConf(string(text), to)
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", conf, err)
		}
		sess.Warn(warnings)
		req := &argonv1.Store{Meta: &argonv1.Meta{}, Spec: &argonv1.StoreSpec{External: to}}
		to.User, req.Spec.Key, err = readKeyring(keyring, to.GetUser())
		return req, err
	})
}

func addKeyringFlags(cmd *cobra.Command, keyring, user *string) {
	cmd.Flags().StringVar(keyring, "keyring", "", "Ceph keyring `FILE` with the user's key")
	cmd.Flags().StringVar(user, "user", "", "`NAME` of the Ceph user, if the keyring has several")
	completion.Files(cmd, "keyring")
}

// creation completes a command that creates a store and waits until the store is ready.
func creation(sess *session.Session, cmd *cobra.Command, request func() (*argonv1.Store, error)) *cobra.Command {
	var wait cliflag.Wait
	wait.AddBounded(cmd, 10*time.Minute)
	f, engine := cliflag.AddFormat(cmd), cmd.Flags().String("type", "ceph", "storage engine; only ceph is supported")
	completion.Words(cmd, "type", "ceph")
	cmd.Args = command.Takes("NAME")
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if *engine != "ceph" {
			return command.Usagef(cmd, "invalid --type %q (want ceph)", *engine)
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req, err := request()
		if err != nil {
			return err
		}
		req.Meta.Name = args[0]
		res, err := session.CallWithProgress(ctx, sess, "checking store "+req.GetMeta().GetName(),
			c.Resources.CreateResource, client.CreateRequest(req))
		if err != nil {
			return err
		}
		sess.Warn(res.GetWarnings())
		v := res.GetResource().GetStore()
		if !wait.NoWait {
			if v, err = await(ctx, sess, c, v, wait.Timeout); err != nil {
				return err
			}
		}
		return output.PrintOne(sess.Out, *f, v, columns)
	})
	return cmd
}

// await shows progress until the leader has reported the store's health. A timeout of 0 means no limit.
func await(
	ctx context.Context, sess *session.Session, c *client.Client, v *argonv1.Store, timeout time.Duration,
) (*argonv1.Store, error) {
	name, began := v.GetMeta().GetName(), time.Now()
	progress := sess.StartProgress(nextStep(v))
	defer progress.Stop()
	for v.GetStatus().GetHealth() == 0 {
		if timeout > 0 && time.Since(began) > timeout {
			return nil, fmt.Errorf("store %s is not ready after %v (%s): its creation continues; see `argon store show %[1]s`",
				name, timeout, nextStep(v))
		}
		if err := backoff.Sleep(ctx, 500*time.Millisecond); err != nil {
			return nil, err
		}
		switch next, err := client.Get[*argonv1.Store](ctx, c, name); {
		case err == nil:
			v = next
			progress.Set(nextStep(v))
		case connect.CodeOf(err) != connect.CodeUnavailable:
			return nil, err
		}
	}
	return v, nil
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Short: "List Ceph stores", Example: "  argon store ls"}
	return crud.Commands[*argonv1.Store]{Session: sess, Columns: columns}.List(cmd)
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Short: "Show a store's health, monitors and disks", Example: "  argon store show big"}
	fields := func(*argonv1.Store) []output.Column[*argonv1.Store] { return slices.Clone(details) }
	return crud.Commands[*argonv1.Store]{Session: sess, Columns: columns, Details: fields}.Show(cmd)
}

func setCommand(sess *session.Session) *cobra.Command {
	spec, keyring := &argonv1.StoreSpec{External: &argonv1.CephConnection{}}, ""
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a store's replicas, monitors or key",
		Example: "  argon store set big --replicas 3\n  argon store set old --keyring new.keyring",
		Args:    command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Store]),
		PreRunE: cliflag.CheckChangedReplicas(&spec.Replicas),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().Uint32Var(&spec.Replicas, "replicas", 0, "store `N` replicas of all data in a deployed store: 1, 2 or 3")
	cmd.Flags().StringVar(&spec.External.Monitors, "monitors", "", "comma-separated monitor `ADDRESSES` of an external store")
	addKeyringFlags(cmd, &keyring, &spec.NewUser)
	cmd.MarkFlagsOneRequired("replicas", "monitors", "keyring")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		for _, name := range []string{"keyring", "monitors"} {
			if flag := cmd.Flag(name); flag.Changed && flag.Value.String() == "" {
				return command.Usagef(cmd, "--%s is empty", name)
			}
		}
		if keyring != "" {
			if spec.NewUser, spec.Key, err = readKeyring(keyring, spec.GetNewUser()); err != nil {
				return err
			}
		}
		res, err := session.Set[*argonv1.Store](ctx, sess, c, "changing store "+args[0], &client.Change{Name: args[0], Spec: spec})
		if err != nil {
			return err
		}
		sess.Warn(res.GetWarnings())
		return output.PrintOne(sess.Out, *f, res.GetResource().GetStore(), columns)
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	var yes confirm.Flag
	cmd := &cobra.Command{
		Use: "rm NAME...", Short: "Remove stores",
		Long: `Removes stores that have no volumes or shares. The Ceph cluster of a deployed
store is destroyed, and its disks are released. An external Ceph cluster is left
unchanged.`,
		Example: "  argon store rm big", Args: command.TakesSome("NAME"),
		ValidArgsFunction: completion.Each(sess, completion.Names[*argonv1.Store]),
	}
	yes.Add(cmd)
	force := cmd.Flags().Bool("force", false, "do not wait for servers that are down, or for volumes and shares that are being removed")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return sess.ForEach(args, "store %s removed", func(name string) error {
			v, err := client.Get[*argonv1.Store](ctx, c, name)
			if v.GetStatus().GetDeployment() != nil {
				err = confirm.Ask(ctx, sess, yes, []string{
					"The Ceph cluster of store " + name +
						" will be destroyed, including any pools that were created outside Argon.",
				}, name)
			}
			if err != nil {
				return err
			}
			req := &argonv1.DeleteResourceRequest{
				Kind: "store", Name: name, Revision: v.GetMeta().GetRevision(), Abandon: *force,
			}
			_, err = session.CallWithProgress(ctx, sess, "removing store "+name, c.Resources.DeleteResource, req)
			return err
		})
	})
	return cmd
}
