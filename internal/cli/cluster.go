package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file: what makes, shows and changes a cluster (init, join, status, cluster).

func (a *session) initCommand() *cobra.Command {
	req := &argonv1.InitRequest{}
	var set settingFlags
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Make a cluster of this server",
		Long: `Makes a one-server cluster of the unconfigured server on this host: a
certificate authority, the catalog, the first voter, and (as root) a network
that machines are in if nothing else is said. Other servers then join.`,
		Example: `  argon init
  argon init --name s1 --zone rack1 --cluster-name office
  argon --dir /srv/argon init --lease 5s`,
		Args: noArgs,
	}
	f := addFormat(cmd)
	flags := cmd.Flags()
	flags.StringVar(&req.ClusterName, "cluster-name", "argon", "name of the cluster")
	addServerFlags(cmd, &req.ServerName, &req.Zone, &req.Address, &req.DataAddress, &req.Witness)
	flags.StringSliceVar(&req.Subnets, "subnet", nil, "where the addresses of the network \"default\" are from, as for network create; none: without that network (default: free ones)")
	set.add(flags, settingFlags{
		lease: record.DefaultLease, replicas: record.DefaultReplicaGrace, voters: record.DefaultVoterGrace,
		scrub: record.DefaultScrubInterval, overcommit: record.DefaultCPUOvercommit, balance: balanceReplicas,
	})
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		all, err := set.read(cmd, func(string) bool { return true })
		req.Settings = all.GetSettings()
		return err
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := waiting(ctx, a, "making the cluster", c.Cluster.Init, req)
		if err != nil {
			return err
		}
		if *f != formatTable {
			return printData(a, *f, res)
		}
		a.tellMade(res)
		return nil
	})
	return cmd
}

func (a *session) tellMade(res *argonv1.InitResponse) {
	fmt.Fprintf(a.out, "cluster %s made, its first server is %s\n", res.GetCluster().GetName(), res.GetServer().GetMeta().GetName())
	fmt.Fprintln(a.out, "to add others: `argon token create` prints what to run there")
}

func wholeHours(d time.Duration) (*durationpb.Duration, error) {
	if d < 0 || d%time.Hour != 0 {
		return nil, errors.New("not a whole number of hours")
	}
	return durationpb.New(d), nil
}

func (a *session) clusterCommand() *cobra.Command {
	return group("cluster", "Cluster-wide settings, and the cluster as a whole", "  argon cluster show\n  argon cluster set --scrub-interval 24h",
		a.clusterShowCommand(), a.clusterSetCommand(), a.clusterRotateCommand(), a.clusterBackupCommand(), a.clusterRestoreCommand(),
		a.clusterRecoverCommand(), a.clusterRejoinCommand())
}

func (a *session) clusterShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "show",
		Short:   "Show the cluster-wide settings",
		Example: "  argon cluster show",
		Args:    noArgs,
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		s, err := client.Call(ctx, c.Cluster.Status, &argonv1.StatusRequest{})
		if err != nil {
			return err
		}
		if s.GetCluster() == nil {
			return errors.New("this server is not part of a cluster: run `argon init` or `argon join`")
		}
		return showOne(a, *f, s.GetCluster(), clusterFields, caFields(s.GetCaRotationBlockers()))
	})
	return cmd
}

// caFields say how far a change of the authority is, and what it waits for.
func caFields(waits []string) []column[*argonv1.Cluster] {
	type cluster = *argonv1.Cluster
	fields := []column[cluster]{{"authority", func(c cluster) cell {
		switch change := c.GetCaRotation(); {
		case change == nil:
			return plain("not being changed")
		case change.GetReplaced():
			return cell{"being changed since " + formatTime(change.GetStarted()) + ": servers get certificates of the new one", yellow}
		default:
			return cell{"being changed since " + formatTime(change.GetStarted()) + ": all get to know the next one", yellow}
		}
	}}}
	for _, wait := range waits {
		fields = append(fields, column[cluster]{"waits for", func(cluster) cell { return plain(wait) }})
	}
	return fields
}

func (a *session) clusterRotateCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "rotate-ca",
		Short: "Change the authority that signs certificates",
		Long: `Begins to replace the cluster's certificate authority, such as when its key may
be known to others. The cluster works on: both are trusted until every server
and client has a certificate of the new one; then the old one is forgotten.
Servers do that by themselves. Remote administrators run ` + "`argon client renew`" + `;
those who don't come any more are given up with ` + "`argon client rm`" + `.
` + "`argon cluster show`" + ` says how far it is.`,
		Example: "  argon cluster rotate-ca\n  argon cluster show",
		Args:    noArgs,
		RunE: a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
			if _, err := client.Call(ctx, c.Cluster.RotateCa, &argonv1.RotateCaRequest{}); err != nil {
				return err
			}
			fmt.Fprintln(a.out, "the authority is being changed: `argon cluster show` says how far it is")
			return nil
		}),
	}
}

func (a *session) clusterSetCommand() *cobra.Command {
	var req *argonv1.SetClusterRequest
	var set settingFlags
	var importAllow importAllowEdit
	cmd := &cobra.Command{
		Use:   "set",
		Short: "Change cluster-wide settings",
		Long: `Changes times and limits that were set when the cluster was made. They
count at once, on every server. A longer lease tolerates slower voters, and
makes each failover slower by as much.`,
		Example: `  argon cluster set --scrub-interval 24h
  argon cluster set --cpu-overcommit 8
  argon cluster set --import-allow registry.lan:5000,10.1.0.0/16
  argon cluster set --replica-grace 30m --voter-grace 5m`,
		Args: noArgs,
	}
	f := addFormat(cmd)
	flags := cmd.Flags()
	set.add(flags, settingFlags{})
	importAllow.addFlags(cmd)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req, err = set.read(cmd, flags.Changed); err != nil {
			return err
		}
		if len(req.GetUpdateMask().GetPaths()) == 0 && !importAllow.given() {
			return usage(cmd, "nothing to change: give at least one flag")
		}
		return nil
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if err := importAllow.complete(ctx, c, req); err != nil {
			return err
		}
		res, err := client.Call(ctx, c.Cluster.SetCluster, req)
		if err != nil {
			return err
		}
		return showOne(a, *f, res.GetCluster(), clusterFields)
	})
	return cmd
}

// settingFlags are the cluster's settings.
type settingFlags struct {
	lease, replicas, voters, scrub time.Duration
	rate, maxImage                 byteSize
	overcommit, linkMoves          uint32
	balance, hours, cpu            string
	importAllow                    []string
}

// add gives a command the flags; usual is what holds without them, if anything.
func (s *settingFlags) add(flags *pflag.FlagSet, usual settingFlags) {
	flags.DurationVar(&s.lease, "lease", usual.lease, "how long a server may run machines without being heard of")
	flags.DurationVar(&s.replicas, "replica-grace", usual.replicas, "how long a replica may be away before it is rebuilt elsewhere")
	flags.DurationVar(&s.voters, "voter-grace", usual.voters, "how long a voter may be away before another server replaces it")
	flags.DurationVar(&s.scrub, "scrub-interval", usual.scrub, "how long after one scrub of a volume the next one is due; 0: none is")
	flags.Uint32Var(&s.overcommit, "cpu-overcommit", usual.overcommit, "how many virtual CPUs each CPU may be promised to")
	flags.Var(&s.maxImage, "max-unpacked-image", "maximum size of an unpacked container image (default "+formatBytes(record.DefaultMaxUnpackedImageBytes)+")")
	flags.StringVar(&s.cpu, "cpu", "auto", "what machines on KVM find as `PROCESSOR`: auto (what all servers have), v1 to v4 (levels of x86-64), a model such as EPYC-Rome, or host (all of their server's: they move only to the same)")
	flags.StringVar(&s.balance, "balance", usual.balance, "`WHAT` moves so that servers are evenly full: replicas, auto (machines, too), propose or off")
	flags.StringVar(&s.hours, "balance-hours", "", "`HOURS` of the day in which that begins, by UTC, such as 22-6; empty: always")
	flags.StringSliceVar(&s.importAllow, "import-allow", nil, "replace the list of non-public `HOSTS` that images may be downloaded from: addresses, CIDR prefixes or names, each with an optional port")
	flags.Var(&s.rate, "balance-rate", "how much is moved to one server for that in a second, on average; 0: as much as it takes")
	flags.Uint32Var(&s.linkMoves, "balance-link-moves", 0, fmt.Sprintf("how many things may be on their way into or out of a zone at once; 0: %d", record.DefaultLinkMoves))
}

// read asks for what the flags say of which has is true.
func (s *settingFlags) read(cmd *cobra.Command, has func(flag string) bool) (*argonv1.SetClusterRequest, error) {
	set := &argonv1.Settings{}
	mask := &fieldmaskpb.FieldMask{}
	if has("cpu-overcommit") {
		set.CpuOvercommit = s.overcommit
		mask.Paths = append(mask.Paths, "cpu_overcommit")
	}
	if has("max-unpacked-image") {
		set.MaxUnpackedImageBytes = uint64(s.maxImage)
		mask.Paths = append(mask.Paths, "max_unpacked_image_bytes")
	}
	if has("balance") {
		var err error
		if set.Balance, err = fromWord[argonv1.Balance](strings.TrimSuffix(s.balance, balanceReplicas), "replicas, auto, propose or off"); err != nil {
			return nil, usage(cmd, "--balance %s: %v", s.balance, err)
		}
		mask.Paths = append(mask.Paths, "balance")
	}
	if has("cpu") {
		var level bool
		if set.CpuLevel, level = record.FromWord[argonv1.CpuLevel](strings.TrimPrefix(strings.TrimSuffix(s.cpu, "auto"), "x86-64-")); !level {
			set.CpuModel = s.cpu
		}
		mask.Paths = append(mask.Paths, "processor", "cpu_model")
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
		{"lease", "lease", s.lease, &set.Lease, wholeSeconds},
		{"replica-grace", "replica_grace", s.replicas, &set.ReplicaGrace, wholeSeconds},
		{"voter-grace", "voter_grace", s.voters, &set.VoterGrace, wholeSeconds},
		{"scrub-interval", "scrub_interval", s.scrub, &set.ScrubInterval, wholeHours},
	} {
		if !has(t.flag) || set.ScrubOff && t.into == &set.ScrubInterval {
			continue
		}
		d, err := t.whole(t.value)
		if err != nil {
			return nil, usage(cmd, "--%s %v: %v", t.flag, t.value, err)
		}
		*t.into = d
		mask.Paths = append(mask.Paths, t.path)
	}
	return &argonv1.SetClusterRequest{Settings: set, UpdateMask: mask}, nil
}

var clusterFields = []column[*argonv1.Cluster]{
	{"cluster", func(c *argonv1.Cluster) cell { return plain(c.GetName()) }},
	{"lease", func(c *argonv1.Cluster) cell { return duration(c.GetSettings().GetLease(), record.DefaultLease) }},
	{"replica grace", func(c *argonv1.Cluster) cell {
		return duration(c.GetSettings().GetReplicaGrace(), record.DefaultReplicaGrace)
	}},
	{"voter grace", func(c *argonv1.Cluster) cell {
		return duration(c.GetSettings().GetVoterGrace(), record.DefaultVoterGrace)
	}},
	{"scrub interval", func(c *argonv1.Cluster) cell {
		if c.GetSettings().GetScrubOff() {
			return plain("none")
		}
		return duration(c.GetSettings().GetScrubInterval(), record.DefaultScrubInterval)
	}},
	{"cpu overcommit", func(c *argonv1.Cluster) cell {
		return number(cmp.Or(c.GetSettings().GetCpuOvercommit(), record.DefaultCPUOvercommit))
	}},
	{"max unpacked image", func(c *argonv1.Cluster) cell {
		return plain(formatBytes(record.MaxUnpackedImageBytes(c.GetSettings())))
	}},
	{"cpu", func(c *argonv1.Cluster) cell {
		return plain(cmp.Or(c.GetSettings().GetCpuModel(), record.Word(c.GetSettings().GetCpuLevel()), "auto"))
	}},
	{"balance", func(c *argonv1.Cluster) cell { return plain(balanceSettings(c.GetSettings())) }},
	{"import allow", func(c *argonv1.Cluster) cell { return plain(strings.Join(c.GetSettings().GetImportAllow(), ",")) }},
	{"incarnation", func(c *argonv1.Cluster) cell { return number(c.GetIncarnation()) }},
	{"created", func(c *argonv1.Cluster) cell { return plain(formatTime(c.GetCreated())) }},
	{"id", func(c *argonv1.Cluster) cell { return plain(c.GetId()) }},
}

// duration shows a setting; 0 stands for what is usual.
func duration(d *durationpb.Duration, usual time.Duration) cell {
	return plain(formatDuration(cmp.Or(d.AsDuration(), usual)))
}

func (a *session) joinCommand() *cobra.Command {
	req := &argonv1.JoinRequest{}
	cmd := &cobra.Command{
		Use:   "join ADDRESS TOKEN",
		Short: "Add this server to a cluster",
		Long: `Adds the unconfigured server on this host to a cluster. ADDRESS is a server with
the vote role, TOKEN comes from ` + "`argon token create`" + ` there; "-" reads it from
standard input, which keeps it out of the list of processes. On a host without
Argon, run what ` + "`argon token create`" + ` prints.`,
		Example: `  argon join 10.0.0.1 argon1.01J9ZK.4Tq9...
  ssh 10.0.0.1 argon token create | argon join 10.0.0.1 - --name s2 --zone rack2
  argon join 10.0.0.1 TOKEN --witness   # votes only: no disks, no machines
  argon join 10.0.0.1 TOKEN --roles compute,store   # never votes`,
		Args: takes("ADDRESS", "TOKEN"),
	}
	f := addFormat(cmd)
	addServerFlags(cmd, &req.ServerName, &req.Zone, &req.OwnAddress, &req.DataAddress, &req.Witness)
	addRoles(cmd, &req.Roles)
	cmd.MarkFlagsMutuallyExclusive("roles", "witness")
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		var err error
		req.Address = args[0]
		if req.Token, err = a.readToken(ctx, args[1]); err != nil {
			return err
		}
		res, err := waiting(ctx, a, "joining "+req.Address, c.Cluster.Join, req)
		if err != nil {
			return err
		}
		if *f != formatTable {
			return printData(a, *f, res)
		}
		a.tellJoined(res)
		return nil
	})
	return cmd
}

func (a *session) tellJoined(res *argonv1.JoinResponse) {
	fmt.Fprintf(a.out, "server %s joined cluster %s\n", res.GetServer().GetMeta().GetName(), res.GetCluster().GetName())
}

// readToken is the token that was given; "-" stands for standard input.
func (a *session) readToken(ctx context.Context, given string) (string, error) {
	if given != "-" {
		return given, nil
	}
	if isTerminal(a.in) {
		fmt.Fprint(a.err, "token: ")
	}
	token, err := readLine(ctx, a.in)
	if err != nil {
		return "", fmt.Errorf("join: reading the token from standard input: %w", err)
	}
	if token == "" {
		return "", errors.New("join: standard input holds no token: it comes from `argon token create`")
	}
	return token, nil
}

// addServerFlags are what init and join say of this server.
func addServerFlags(cmd *cobra.Command, name, zone, address, data *string, witness *bool) {
	cmd.Flags().StringVar(address, "address", "", "IP address or name that other servers reach this one at (default: found by looking)")
	cmd.Flags().StringVar(data, "data-address", "", "IP address of this server's link for volume data, if that has one of its own")
	cmd.Flags().StringVar(name, "name", hostName(), "name of this server")
	cmd.Flags().StringVar(zone, "zone", "", "failure domain: replicas of a volume are spread over zones")
	cmd.Flags().BoolVar(witness, "witness", false, "only vote: keep no data and run no machines")
}

// hostName is this host's name in the form that records' names have.
func hostName() string {
	host, err := os.Hostname()
	if err != nil {
		return "s1"
	}
	host, _, _ = strings.Cut(strings.ToLower(host), ".")
	host = strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' || r == '-' {
			return r
		}
		return '-'
	}, host)
	if host = strings.Trim(host[:min(len(host), 63)], "-"); host == "" {
		return "s1"
	}
	return host
}

func (a *session) statusCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show the state of the cluster as this server sees it",
		Example: `  argon status
  argon status -o json | jq -r .state`,
		Args: noArgs,
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		s, err := client.Call(ctx, c.Cluster.Status, &argonv1.StatusRequest{})
		if err != nil {
			return err
		}
		if *f != formatTable {
			return printData(a, *f, s)
		}
		return a.printStatus(s)
	})
	return cmd
}

func (a *session) printStatus(s *argonv1.StatusResponse) error {
	sheet := sheetOf(a.out)
	if err := writeFields(sheet, s, statusFields); err != nil {
		return err
	}
	if len(s.GetServers()) > 0 {
		fmt.Fprintln(a.out)
		if err := writeTable(sheet, s.GetServers(), statusColumns(a.serverColumns())); err != nil {
			return err
		}
	}
	for _, w := range s.GetWarnings() {
		const label = "warning: "
		lines := wrap(w, helpWidth-len(label))
		fmt.Fprintln(a.out, label+strings.Join(lines, "\n"+strings.Repeat(" ", len(label))))
	}
	if s.GetState() == argonv1.ClusterState_CLUSTER_STATE_UNCONFIGURED {
		fmt.Fprintln(a.out, "to go on: `argon init` makes a cluster, `argon join ADDRESS TOKEN` joins one")
	}
	return nil
}

// statusColumns are those of servers that fit a screen beside each other.
func statusColumns(all []column[*argonv1.ServerView]) []column[*argonv1.ServerView] {
	return slices.DeleteFunc(all, func(c column[*argonv1.ServerView]) bool {
		return !slices.Contains([]string{"name", "state", "role", "machines", "memory", "disk"}, c.name)
	})
}

var statusFields = []column[*argonv1.StatusResponse]{
	{"state", statusState},
	{"cluster", func(s *argonv1.StatusResponse) cell { return plain(s.GetCluster().GetName()) }},
	{"server", func(s *argonv1.StatusResponse) cell { return plain(s.GetServer().GetMeta().GetName()) }},
	{"leader", func(s *argonv1.StatusResponse) cell { return plain(leaderName(s)) }},
	{"machines", func(s *argonv1.StatusResponse) cell {
		return plain(fmt.Sprintf("%d of %d running", s.GetMachinesRunning(), s.GetMachinesTotal()))
	}},
	{"apps", func(s *argonv1.StatusResponse) cell {
		if s.GetInstancesTotal() == 0 {
			return plain("")
		}
		return plain(fmt.Sprintf("%d of %d copies running", s.GetInstancesRunning(), s.GetInstancesTotal()))
	}},
	{"volumes", func(s *argonv1.StatusResponse) cell {
		if d := s.GetVolumesDegraded(); d > 0 {
			return cell{fmt.Sprintf("%d, %d degraded", s.GetVolumesTotal(), d), yellow}
		}
		return number(s.GetVolumesTotal())
	}},
	{"survives", statusSurvives},
	{"disks", statusDisks},
	{"catalog", statusCatalog},
	{"version", func(s *argonv1.StatusResponse) cell { return plain(s.GetVersion()) }},
}

func statusCatalog(s *argonv1.StatusResponse) cell {
	c := s.GetCatalog()
	if c == nil {
		return plain("")
	}
	line := plain(fmt.Sprintf("%s of %s", formatBytes(c.GetUsedBytes()), formatBytes(c.GetQuotaBytes())))
	if c.GetFull() {
		line = cell{line.text + ", full", red}
	}
	return line
}

func statusState(s *argonv1.StatusResponse) cell {
	c := cell{record.Word(s.GetState()), yellow}
	if s.GetState() == argonv1.ClusterState_CLUSTER_STATE_READY {
		c.color = green
	}
	if s.GetDetail() != "" {
		c.text += " (" + s.GetDetail() + ")"
	}
	return c
}

func leaderName(s *argonv1.StatusResponse) string {
	for _, v := range s.GetServers() {
		if id := v.GetServer().GetMeta().GetId(); id != "" && id == s.GetLeaderId() {
			return v.GetServer().GetMeta().GetName()
		}
	}
	return s.GetLeaderId()
}
