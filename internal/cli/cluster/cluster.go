package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/balance"
	"github.com/argon-cluster/argon/internal/cli/burnin"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/server"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

// This file implements `argon init`, `argon join` and `argon cluster`.

// NewInitCommand returns the "argon init" command.
func NewInitCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.InitRequest{}
	var set settingFlags
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Create a cluster with this server as its first member",
		Long: `Creates a single-server cluster from the unconfigured server on this host. This
sets up a CA, the catalog, the first voter and, when run as root, the default
network for machines. Other servers can then join.`,
		Example: `  argon init
  argon init --name s1 --zone rack1 --cluster-name office
  argon --dir /srv/argon init --lease 5s`,
		Args: command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	flags := cmd.Flags()
	flags.StringVar(&req.ClusterName, "cluster-name", "argon", "name of the cluster")
	server.AddJoinFlags(cmd, &req.ServerName, &req.Zone, &req.Address, &req.DataAddress, &req.Witness)
	flags.StringSliceVar(&req.Subnets, "subnet", nil,
		"IPv4 or IPv6 subnets of the default network, such as 10.20.0.0/16, "+
			"or \"none\" to create no default network (default: free subnets)")
	set.add(flags, settingFlags{
		lease: record.DefaultLease, replicas: record.DefaultReplicaGrace, voters: record.DefaultVoterGrace,
		scrub: record.DefaultScrubInterval, overcommit: record.DefaultCPUOvercommit, balance: balance.ReplicasFlag,
	})
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		all, err := set.read(cmd, func(string) bool { return true })
		req.Settings = all.GetSettings()
		return err
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := session.CallWithProgress(ctx, sess, "creating the cluster", c.Cluster.Init, req)
		if err != nil {
			return err
		}
		if *f != output.Table {
			return output.PrintData(sess.Out, *f, res)
		}
		server.PrintCreated(sess, res)
		return nil
	})
	return cmd
}

// NewCommand returns the "argon cluster" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("cluster", "Manage cluster settings, backups and recovery",
		"  argon cluster show\n  argon cluster set --scrub-interval 24h",
		showCommand(sess), setCommand(sess), haCommand(sess), rotateCommand(sess), backupCommand(sess), restoreCommand(sess),
		recoverCommand(sess), rejoinCommand(sess), shutdownCommand(sess), checkCommand(sess), burnin.NewCommand(sess))
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "show",
		Short:   "Show the cluster-wide settings",
		Example: "  argon cluster show",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		s, err := c.Cluster.Status(ctx, &argonv1.StatusRequest{})
		if err != nil {
			return err
		}
		if s.GetCluster() == nil {
			return errors.New("this server is not a member of a cluster: run `argon init` or `argon join`")
		}
		return output.ShowOne(sess.Out, *f, s.GetCluster(), clusterFields, consoleFields(s.GetCluster()),
			caFields(s.GetCaRotationBlockers()))
	})
	return cmd
}

// caFields returns the output fields that show the progress of a CA rotation and what the rotation
// is waiting for.
func caFields(waits []string) []output.Column[*argonv1.Cluster] {
	type cluster = *argonv1.Cluster
	fields := []output.Column[cluster]{{Name: "ca", Value: func(c cluster) output.Cell {
		switch change := c.GetCaRotation(); {
		case change == nil:
			return output.Plain("no rotation in progress")
		case change.GetReplaced():
			return output.Cell{
				Text: "rotating since " + output.Time(change.GetStarted()) +
					": issuing server certificates from the new CA", Color: output.Yellow,
			}
		default:
			return output.Cell{
				Text:  "rotating since " + output.Time(change.GetStarted()) + ": distributing the new CA",
				Color: output.Yellow,
			}
		}
	}}}
	for _, wait := range waits {
		fields = append(fields, output.Field[cluster]("waiting for", wait))
	}
	return fields
}

func rotateCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:   "rotate-ca",
		Short: "Rotate the cluster's certificate authority",
		Long: `Starts replacing the cluster's CA, for example because its key may be
compromised. The cluster keeps working: both CAs are trusted until every server
and client has a certificate from the new one, and the old one is then dropped.

Servers renew automatically. Remote administrators run ` + "`argon client renew`" + `.
Revoke clients that will not renew with ` + "`argon client rm`" + `.
` + "`argon cluster show`" + ` shows the progress.

The rotation does not wait for users of passwords, OIDC or API tokens. Their
CLI learns the new CA from a certificate that the old CA has signed.`,
		Example: "  argon cluster rotate-ca\n  argon cluster show",
		Args:    command.NoArgs,
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			if _, err := c.Cluster.RotateCa(ctx, &argonv1.RotateCaRequest{}); err != nil {
				return err
			}
			fmt.Fprintln(sess.Out, "CA rotation started; `argon cluster show` shows the progress")
			return nil
		}),
	}
}

func setCommand(sess *session.Session) *cobra.Command {
	var req *argonv1.SetClusterRequest
	var set settingFlags
	var importAllow importAllowEdit
	var console consoleFlags
	cmd := &cobra.Command{
		Use:   "set",
		Short: "Change cluster-wide settings",
		Long: `Changes cluster-wide timeouts and limits. Changes take effect immediately on
every server. A longer lease tolerates slower voters, but delays each failover
by the same amount.`,
		Example: `  argon cluster set --scrub-interval 24h
  argon cluster set --cpu-overcommit 8
  argon cluster set --console-name argon.example.com --console-ip 10.0.0.100
  argon cluster set --import-allow registry.lan:5000,10.1.0.0/16
  argon cluster set --replica-grace 30m --voter-grace 5m`,
		Args: command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	flags := cmd.Flags()
	set.add(flags, settingFlags{})
	importAllow.addFlags(cmd)
	console.add(cmd)
	defaultStore := flags.String("default-store", "", "`STORE` for new volumes that name none: mirror, or a Ceph store")
	cloudImages := flags.String("cloud-images", "",
		"replace the list of cloud images by `FILE`, with lines of NAME ARCHITECTURE URL CHECKSUMS; an empty file restores the default")
	command.GroupFlags(cmd, setFlagGroups)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req, err = set.read(cmd, flags.Changed); err != nil {
			return err
		}
		if flags.Changed("default-store") {
			req.Settings.DefaultStore = *defaultStore
			req.UpdateMask.Paths = append(req.UpdateMask.Paths, "default_store")
		}
		if flags.Changed("cloud-images") {
			if req.Settings.CloudImages, err = readCloudImages(*cloudImages); err != nil {
				return fmt.Errorf("--cloud-images: %w", err)
			}
			req.UpdateMask.Paths = append(req.UpdateMask.Paths, "cloud_images")
		}
		if err := console.read(cmd, req); err != nil {
			return err
		}
		if len(req.GetUpdateMask().GetPaths()) == 0 && !importAllow.given() && console.upload == nil {
			return command.Usagef(cmd, "nothing to change: specify at least one flag")
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if err := importAllow.complete(ctx, c, req); err != nil {
			return err
		}
		res, err := c.Cluster.SetCluster(ctx, req)
		if err != nil {
			return err
		}
		if err := console.install(ctx, sess, c, res.GetCluster()); err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res.GetCluster(), clusterFields, consoleFields(res.GetCluster()))
	})
	return cmd
}

var setFlagGroups = []command.FlagGroup{
	{Title: "Failure detection", Flags: []string{"lease", "replica-grace", "voter-grace"}},
	{Title: "Storage", Flags: []string{"default-store", "scrub-interval"}},
	{Title: "CPUs and memory", Flags: []string{"cpu", "cpu-overcommit", "memory-overcommit"}},
	{Title: "Rebalancing", Flags: []string{"balance", "balance-hours", "balance-rate", "balance-link-moves"}},
	{
		Title: "Images",
		Flags: []string{"cloud-images", "import-allow", "add-import-allow", "remove-import-allow", "max-unpacked-image"},
	},
	{
		Title: "Web console",
		Flags: []string{
			"console-name", "console-ip", "console-cert", "console-key", "acme-directory", "acme-email", "acme-ca", "acme-http-port",
		},
	},
}

func readCloudImages(file string) ([]*argonv1.CloudImage, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	return fetch.ParseCloudImages(string(text))
}

// settingFlags holds the flags for cluster settings.
type settingFlags struct {
	lease, replicas, voters, scrub time.Duration
	rate, maxImage                 cliflag.ByteSize
	overcommit, memory, linkMoves  uint32
	balance, hours, cpu            string
	importAllow                    []string
}

// add registers the flags with the given default values.
func (s *settingFlags) add(flags *pflag.FlagSet, defaults settingFlags) {
	flags.DurationVar(&s.lease, "lease", defaults.lease,
		"duration of a server's lease: how long it may run machines without contact with the cluster")
	flags.DurationVar(&s.replicas, "replica-grace", defaults.replicas,
		"how long a replica may be unreachable before it is rebuilt elsewhere")
	flags.DurationVar(&s.voters, "voter-grace", defaults.voters,
		"how long a voter (etcd member) may be unreachable before another server replaces it")
	flags.DurationVar(&s.scrub, "scrub-interval", defaults.scrub,
		"interval between scrubs (integrity checks) of each volume; 0 disables automatic scrubs")
	flags.Uint32Var(&s.overcommit, "cpu-overcommit", defaults.overcommit, "number of vCPUs that may be allocated per physical CPU")
	flags.Uint32Var(&s.memory, "memory-overcommit", 0,
		"`PERCENT` of a server's memory that may be allocated; above 100, a server can run out of memory (default 100)")
	flags.Var(&s.maxImage, "max-unpacked-image",
		"maximum size of an unpacked container image (default "+output.Bytes(record.DefaultMaxUnpackedImageBytes)+")")
	flags.StringVar(&s.cpu, "cpu", "auto",
		"CPU `MODEL` that KVM guests see: auto (features common to all servers), v1 to v4 (x86-64 levels), "+
			"a name such as EPYC-Rome, or host (all host features; migrates only between identical CPUs)")
	flags.StringVar(&s.balance, "balance", defaults.balance,
		"automatic rebalancing `MODE`: "+
			"replicas (move replicas only), auto (move replicas and machines), propose (only suggest moves) or off")
	flags.StringVar(&s.hours, "balance-hours", "",
		"`HOURS` of the day in UTC during which rebalancing may start, such as 22-6; empty means always")
	flags.StringSliceVar(&s.importAllow, "import-allow", nil,
		"replace the allowlist of private `HOSTS` for image downloads: addresses, CIDR prefixes or names, each with an optional port")
	flags.Var(&s.rate, "balance-rate", "average bytes per second that rebalancing may copy to one server; 0 means no limit")
	flags.Uint32Var(&s.linkMoves, "balance-link-moves", 0,
		fmt.Sprintf("maximum concurrent rebalancing moves into or out of a zone; 0 means %d", record.DefaultLinkMoves))
}

// read builds a SetClusterRequest from the flags. It includes a flag only if has(flag) returns
// true.
func (s *settingFlags) read(cmd *cobra.Command, has func(flag string) bool) (*argonv1.SetClusterRequest, error) {
	set := &argonv1.Settings{}
	mask := &fieldmaskpb.FieldMask{}
	if has("cpu-overcommit") {
		set.CpuOvercommit = s.overcommit
		mask.Paths = append(mask.Paths, "cpu_overcommit")
	}
	if has("memory-overcommit") {
		set.MemoryOvercommitPercent = s.memory
		mask.Paths = append(mask.Paths, "memory_overcommit_percent")
	}
	if has("max-unpacked-image") {
		set.MaxUnpackedImageBytes = uint64(s.maxImage)
		mask.Paths = append(mask.Paths, "max_unpacked_image_bytes")
	}
	if has("balance") {
		var err error
		set.Balance, err = cliflag.ParseEnum[argonv1.Balance](strings.TrimSuffix(s.balance, balance.ReplicasFlag),
			"replicas, auto, propose or off")
		if err != nil {
			return nil, command.Usagef(cmd, "--balance %s: %v", s.balance, err)
		}
		mask.Paths = append(mask.Paths, "balance")
	}
	if has("cpu") {
		var level bool
		set.CpuLevel, level = record.ParseEnum[argonv1.CpuLevel](strings.TrimPrefix(strings.TrimSuffix(s.cpu, "auto"),
			"x86-64-"))
		if !level {
			set.CpuModel = s.cpu
		}
		mask.Paths = append(mask.Paths, "cpu_level", "cpu_model")
	}
	if has("import-allow") {
		set.ImportAllow = s.importAllow
		mask.Paths = append(mask.Paths, "import_allow")
	}
	if has("balance-hours") {
		set.BalanceHours = s.hours
		mask.Paths = append(mask.Paths, "balance_hours")
	}
	if has("balance-rate") {
		set.BalanceBytesPerSecond = uint64(s.rate)
		mask.Paths = append(mask.Paths, "balance_bytes_per_second")
	}
	if has("balance-link-moves") {
		set.BalanceLinkMoves = s.linkMoves
		mask.Paths = append(mask.Paths, "balance_link_moves")
	}
	if has("scrub-interval") {
		set.ScrubOff = s.scrub == 0
		mask.Paths = append(mask.Paths, "scrub_off")
	}
	for _, t := range []struct {
		flag, path string
		value      time.Duration
		into       **durationpb.Duration
		whole      func(time.Duration) (*durationpb.Duration, error)
	}{
		{"lease", "lease", s.lease, &set.Lease, cliflag.WholeSeconds},
		{"replica-grace", "replica_grace", s.replicas, &set.ReplicaGrace, cliflag.WholeSeconds},
		{"voter-grace", "voter_grace", s.voters, &set.VoterGrace, cliflag.WholeSeconds},
		{"scrub-interval", "scrub_interval", s.scrub, &set.ScrubInterval, server.WholeHours},
	} {
		if !has(t.flag) || set.ScrubOff && t.into == &set.ScrubInterval {
			continue
		}
		d, err := t.whole(t.value)
		if err != nil {
			return nil, command.Usagef(cmd, "--%s %v: %v", t.flag, t.value, err)
		}
		*t.into = d
		mask.Paths = append(mask.Paths, t.path)
	}
	return &argonv1.SetClusterRequest{Settings: set, UpdateMask: mask}, nil
}

var clusterFields = []output.Column[*argonv1.Cluster]{
	output.Text("cluster", (*argonv1.Cluster).GetName),
	{Name: "high availability", Value: func(c *argonv1.Cluster) output.Cell {
		if since := c.GetHaPaused(); since != nil {
			return output.Cell{Text: "paused since " + output.Time(since), Color: output.Yellow}
		}
		return output.Plain("active")
	}},
	{Name: "lease", Value: func(c *argonv1.Cluster) output.Cell { return duration(c.GetSettings().GetLease(), record.DefaultLease) }},
	{Name: "replica grace", Value: func(c *argonv1.Cluster) output.Cell {
		return duration(c.GetSettings().GetReplicaGrace(), record.DefaultReplicaGrace)
	}},
	{Name: "voter grace", Value: func(c *argonv1.Cluster) output.Cell {
		return duration(c.GetSettings().GetVoterGrace(), record.DefaultVoterGrace)
	}},
	{Name: "scrub interval", Value: func(c *argonv1.Cluster) output.Cell {
		if c.GetSettings().GetScrubOff() {
			return output.Plain("none")
		}
		return duration(c.GetSettings().GetScrubInterval(), record.DefaultScrubInterval)
	}},
	output.Text("default store", func(c *argonv1.Cluster) string {
		return cmp.Or(c.GetSettings().GetDefaultStore(), "mirror")
	}),
	{Name: "cpu overcommit", Value: func(c *argonv1.Cluster) output.Cell {
		return output.Number(cmp.Or(c.GetSettings().GetCpuOvercommit(), record.DefaultCPUOvercommit))
	}},
	output.Text("memory overcommit", func(c *argonv1.Cluster) string {
		return fmt.Sprintf("%d%%", record.MemoryOvercommit(c.GetSettings()))
	}),
	output.Text("max unpacked image", func(c *argonv1.Cluster) string {
		return output.Bytes(record.MaxUnpackedImageBytes(c.GetSettings()))
	}),
	output.Text("cpu", func(c *argonv1.Cluster) string {
		return cmp.Or(c.GetSettings().GetCpuModel(), record.FormatEnum(c.GetSettings().GetCpuLevel()), "auto")
	}),
	output.Text("balance", func(c *argonv1.Cluster) string { return balance.Settings(c.GetSettings()) }),
	output.Text("import allow", func(c *argonv1.Cluster) string {
		return strings.Join(c.GetSettings().GetImportAllow(), ",")
	}),
	output.Text("cloud images", func(c *argonv1.Cluster) string {
		return strings.Join(fetch.CloudNames(fetch.CloudImages(c.GetSettings())), ", ")
	}),
	{Name: "incarnation", Value: func(c *argonv1.Cluster) output.Cell { return output.Number(c.GetIncarnation()) }},
	output.Text("created", func(c *argonv1.Cluster) string { return output.Time(c.GetCreated()) }),
	output.Text("id", (*argonv1.Cluster).GetId),
}

// duration formats a duration setting, using the default if it is 0.
func duration(d *durationpb.Duration, defaults time.Duration) output.Cell {
	return output.Plain(output.Duration(cmp.Or(d.AsDuration(), defaults)))
}

// NewJoinCommand returns the "argon join" command.
func NewJoinCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.JoinRequest{}
	cmd := &cobra.Command{
		Use:   "join ADDRESS TOKEN",
		Short: "Add this server to a cluster",
		Long: `Adds the unconfigured server on this host to a cluster. ADDRESS is a server with
the vote role, and TOKEN comes from ` + "`argon token create`" + ` on that server. "-"
reads the token from standard input, which keeps it out of the process list. On
a host without Argon, run the command that ` + "`argon token create`" + ` prints.`,
		Example: `  argon join 10.0.0.1 argon1.01J9ZK.4Tq9...
  ssh 10.0.0.1 argon token create | argon join 10.0.0.1 - --name s2 --zone rack2
  argon join 10.0.0.1 TOKEN --witness   # votes only: no disks, no machines
  argon join 10.0.0.1 TOKEN --roles compute,store   # never votes`,
		Args: command.Takes("ADDRESS", "TOKEN"),
	}
	f := cliflag.AddFormat(cmd)
	server.AddJoinFlags(cmd, &req.ServerName, &req.Zone, &req.OwnAddress, &req.DataAddress, &req.Witness)
	server.AddRoles(cmd, &req.Roles)
	cmd.MarkFlagsMutuallyExclusive("roles", "witness")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		var err error
		req.Address = args[0]
		if req.Token, err = server.ReadToken(ctx, sess, args[1]); err != nil {
			return err
		}
		res, err := session.CallWithProgress(ctx, sess, "joining "+req.Address, c.Cluster.Join, req)
		if err != nil {
			return err
		}
		if *f != output.Table {
			return output.PrintData(sess.Out, *f, res)
		}
		server.PrintJoined(sess, res)
		return nil
	})
	return cmd
}
