package app

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	imagecmd "github.com/argon-cluster/argon/internal/cli/image"
	"github.com/argon-cluster/argon/internal/cli/network"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/secret"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/workload"
)

// This file implements `argon app run` and `argon app update`.

func runCommand(sess *session.Session) *cobra.Command {
	var flags appFlags
	var wait cliflag.Wait
	req := &argonv1.App{Meta: &argonv1.Meta{}, Spec: &argonv1.AppSpec{}}
	cmd := &cobra.Command{
		Use:   "run NAME [FILE] [-- ARGUMENT...]",
		Short: "Create an app and keep its instances running",
		Long: `Runs instances of an app in containers, on servers that the cluster chooses. An
instance that exits is restarted, on another server if its own has failed. The
same instance never runs twice at the same time.

` + workload.AppSources + `

Instances join the network "default" unless you specify others. In that network,
the app's name resolves to all instances, and NAME-1 to the first.

Specify a volume as NAME:PATH[:ro|:rw]. It is created if needed. Options follow
after commas: size=SIZE (default 10GiB), replicas=N (default 2), local to keep
the volume on one server, store=NAME to keep it in a Ceph store, class=CLASS and
only-on=KEY=VALUE to restrict its disks and servers, encrypt to require
encrypted disks, xfs instead of ext4, and ro for read-only. With {instance} in
the name, such as data-{instance}:/data, each instance has its own volume.
{instance} is replaced by the instance number, also in arguments and in the
values of --env.`,
		Example: `  argon app run web --image nginx:1.27 --instances 3 --publish 80:80
  argon app run counter ./counter --instances all
  argon app run db --image postgres:16 --singleton \
      --volume dbdata:/var/lib/postgresql/data \
      --env-secret POSTGRES_PASSWORD=db-password
  argon app run render ./render --job --tasks 500 --parallel 40 --retries 3
  argon app run nightly ./report --schedule "0 3 * * *" --time-zone Europe/Berlin`,
		Args:              workload.AppArgs,
		ValidArgsFunction: completion.ThenFiles(sess, nil),
	}
	f := cliflag.AddFormat(cmd)
	flags.add(sess, cmd)
	wait.Add(cmd)
	cliflag.AddLabels(cmd, &req.Meta.Labels)
	cliflag.AddProtection(cmd, &req.Meta.DeletionProtection)
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if flags.source(cmd, args) == "" {
			return command.Usagef(cmd, "specify what to run: --image IMAGE or a FILE")
		}
		return flags.read(cmd, args, req.GetSpec())
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Meta.Name = args[0]
		image, imported, err := imageSource(flags.source(cmd, args), args[0], flags.pull).Resolve(ctx, sess, c)
		if err != nil {
			return err
		}
		req.Spec.Template.Container.ImageId = image
		res, err := session.CallWithProgress(ctx, sess, "creating app "+req.GetMeta().GetName(),
			c.Resources.CreateResource, client.CreateRequest(req))
		if err != nil {
			imagecmd.RemoveUnused(ctx, sess, c, imported)
			return err
		}
		sess.Warn(res.GetWarnings())
		return awaitApp(ctx, sess, c, req.GetMeta().GetName(), wait, *f)
	})
	command.GroupFlags(cmd, flagGroups)
	return cmd
}

func updateCommand(sess *session.Session) *cobra.Command {
	var flags appFlags
	var remove removeFlags
	var labels cliflag.Labels
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use:   "update NAME [FILE] [-- ARGUMENT...]",
		Short: "Update an app, one instance at a time",
		Long: `Changes the given settings and keeps the others. --volume, --publish, --network,
--env, --secret, --env-secret and --on-label add an entry or change the entry
with the same name; --unpublish and the --remove-* flags remove one.

Servers unpack a new image before any instance stops. A stateless app runs one
additional instance during the update, so that it stays available.

Instances are replaced one at a time, each after the previous one is healthy. If
a new instance exits or misses --update-deadline, an app without volumes is
rolled back. An app with volumes is not: its update pauses until the instance is
healthy or you run "argon app rollback". --on-update-failure overrides this.
With --timeout, the command keeps waiting for a paused update.

` + workload.AppSources,
		Example: `  argon app update web --image nginx:1.28
  argon app update counter ./counter
  argon app update web --memory 512MiB --env MODE=fast
  argon app update db --volume logs:/logs --remove-volume scratch
  argon app update db --image postgres:17 --update-deadline 30m`,
		Args:              workload.AppArgs,
		ValidArgsFunction: completion.ThenFiles(sess, completion.Names[*argonv1.App]),
	}
	f := cliflag.AddFormat(cmd)
	flags.add(sess, cmd)
	remove.add(cmd)
	completion.Flag(sess, cmd, "deny-messaging", completion.Names[*argonv1.App])
	labels.Add(cmd)
	cliflag.AddProtectionChange(cmd)
	wait.Add(cmd)
	req := &client.Change{}
	cmd.PreRunE = func(cmd *cobra.Command, args []string) (err error) {
		if req.Labels, req.RemoveLabels, err = labels.Read(cmd); err != nil {
			return err
		}
		// Apply the flags to a scratch spec, to find syntax errors before any image is imported. The app may be a job.
		return flags.read(cmd, args, &argonv1.AppSpec{Job: &argonv1.Job{}})
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		image, imported, err := resolveUpdate(ctx, sess, c, imageSource(flags.source(cmd, args), args[0], flags.pull))
		if err != nil {
			return err
		}
		req.Name, req.DeletionProtection = args[0], cliflag.ProtectionChange(cmd)
		var volumes []*argonv1.AppVolume
		revision, err := setApp(ctx, sess, c, req, func(s *argonv1.AppSpec) error {
			if image != "" {
				s.Template.Container.ImageId = image
			}
			volumes = slices.Clone(s.GetVolumes())
			return editApp(cmd, args, &flags, &remove, s)
		})
		if err != nil {
			imagecmd.RemoveUnused(ctx, sess, c, imported)
			return err
		}
		v, err := Follow(ctx, sess, c, args[0], revision, wait)
		if err == nil && !wait.NoWait {
			err = resizeVolumes(ctx, c, append(changedSizes(volumes, v), failedResizes(flags.volumes, v)...))
		}
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, v, appColumns)
	})
	command.GroupFlags(cmd, flagGroups)
	return cmd
}

// appFlags holds the flags that define an app's spec.
type appFlags struct {
	options                       optionFlags
	pull                          argonv1.PullPolicy
	image                         string
	instances                     instancesFlag
	singleton, readOnly, terminal bool
	ports, networks               []string
	volumes, shares, capabilities []string
	memory, layer                 cliflag.WholeSize
	cpus, pidsLimit               uint32
	cpuCap                        workload.CPUCap
	cpuWeight, minAvailable       uint32
	networkRate                   cliflag.ByteSize
	user, workDir, zone           string
	serverLabels                  map[string]string
	secrets, envSecrets           []string
	reloadSignal, messagingGroup  string
	allowMessaging                []string
	lifecycle                     lifecycleFlags
	job, pin, mayMove             bool
	priority                      string
	tasks                         argonv1.Job // job flags that need no parsing
	taskTimeout                   time.Duration
	stopTimeout                   time.Duration
	updateDeadline                time.Duration
	onFailure, onUpdateFailure    string
}

func (p *appFlags) add(sess *session.Session, cmd *cobra.Command) {
	p.memory = cliflag.MemorySize(256 << 20)
	f := cmd.Flags()
	f.StringVar(&p.image, "image", "", "container image to run: an image name, a registry reference or a local file, as `IMAGE|FILE`")
	f.Var(&p.instances, "instances", "number of instances, or all for one on every server (default 1)")
	f.BoolVar(&p.singleton, "singleton", false, "run exactly one instance, named after the app; two never run at the same time")
	workload.AddPublish(cmd, &p.ports)
	f.StringVar(&p.reloadSignal, "reload-signal", "",
		"send `SIGNAL`, such as SIGHUP, to instances when a secret file changes, instead of replacing them")
	p.options.add(cmd)
	secret.AddFlags(cmd, &p.secrets, &p.envSecrets)
	f.StringArrayVar(&p.shares, "share", nil,
		"mount a share in every instance, as `NAME:PATH[,ro|,seed]`, such as home:/var/www; "+
			"an external share is named external/NAME[/SUBPATH] (repeatable)")
	f.StringArrayVar(&p.volumes, "volume", nil,
		"mount a volume, as `NAME:PATH[,OPTION...]`, such as data:/var/data,size=20GiB (repeatable)")
	f.StringArrayVar(&p.networks, "network", nil,
		"connect to the network `NAME[,OPTION...]`, with the options "+network.NICOptions+
			", dns-ipv6 (repeatable; default: the network named default)")
	f.Var(&p.memory, "memory", "memory limit per instance; an instance that exceeds it is killed")
	p.layer = cliflag.WholeSize{Bytes: container.DefaultLayerBytes, Bare: "GiB"}
	f.Var(&p.layer, "writable-layer", "limit the data that each instance can write outside its volumes; 0 means the default")
	f.Uint32Var(&p.pidsLimit, "pids-limit", container.DefaultPidsLimit,
		"limit each instance to `N` processes and threads, at least 32; 0 means the default")
	f.Uint32Var(&p.cpus, "cpus", 0, "reserve `N` CPUs for each instance")
	f.Var(&p.cpuCap, "cpu-cap", "CPU limit per instance, such as 50% of one CPU; 0 means no limit")
	f.Uint32Var(&p.cpuWeight, "cpu-weight", 0, "relative CPU weight under contention, 1 to 10000; the standard weight is 100")
	f.Var(&p.networkRate, "network-rate", "bandwidth limit per instance, in bytes per second for each direction; 0 means no limit")
	f.Uint32Var(&p.minAvailable, "min-available", 0,
		"keep `N` instances running while others are replaced or moved (default: all but one; 90% for apps with 20 or more instances)")
	f.StringVar(&p.user, "user", "", "run as `USER[:GROUP]` (default: the image's user)")
	f.StringVar(&p.workDir, "workdir", "", "use `DIR` as the working directory (default: the image's)")
	f.StringSliceVar(&p.capabilities, "cap-add", nil, "add the Linux capability `CAP`, such as SYS_PTRACE (repeatable)")
	f.BoolVar(&p.terminal, "terminal", false, "allocate a terminal for use with argon app attach")
	f.BoolVar(&p.readOnly, "read-only", false, "allow writes only to volumes and /tmp")
	f.StringVar(&p.messagingGroup, "messaging-group", "",
		"share NATS subjects and streams with another `APP`, which must list this app in --allow-messaging")
	f.StringSliceVar(&p.allowMessaging, "allow-messaging", nil,
		"allow another `APP` to join this app's messaging group and share its NATS subjects and streams (repeatable)")
	f.StringVar(&p.zone, "zone", "", "run only on servers in `ZONE`")
	f.StringToStringVar(&p.serverLabels, "on-label", nil, "run only on servers with the label `KEY=VALUE` (repeatable)")
	f.BoolVar(&p.pin, "pin", false, "exclude the app's instances from automatic rebalancing")
	f.BoolVar(&p.mayMove, "may-move", false,
		"allow rebalancing to restart instances on other servers, even if the cluster's --balance mode does not move workloads")
	f.StringVar(&p.priority, "priority", workload.DefaultPriority,
		"scheduling priority when capacity is short: low, ordinary, high or highest")
	f.StringVar(&p.onFailure, "on-failure", "",
		"failover `POLICY` when an instance's server is lost: restart, stay on that server, or auto "+
			"(default: auto, which stays with a local volume and otherwise restarts)")
	completion.Words(cmd, "on-failure", "auto", "restart", "stay")
	p.lifecycle.add(sess, cmd)
	f.DurationVar(&p.stopTimeout, "stop-timeout", 0, "time for an instance to exit before it is killed (default 10s)")
	f.DurationVar(&p.updateDeadline, "update-deadline", 0, "time for each new instance to become healthy during an update (default 2m)")
	f.StringVar(&p.onUpdateFailure, "on-update-failure", "",
		"`ACTION` after a failed update: rollback, pause or auto "+
			"(default: auto, which pauses if the app has volumes and otherwise rolls back)")
	completion.Words(cmd, "on-update-failure", "auto", "rollback", "pause")
	f.BoolVar(&p.job, "job", false, "run the app as a batch job, whose tasks exit when they are done")
	f.Uint32Var(&p.tasks.Tasks, "tasks", 1, "number of tasks in a job; each task gets its number in ARGON_INSTANCE")
	f.Uint32Var(&p.tasks.Parallel, "parallel", 0, "number of a job's tasks that run at the same time; 0 means all")
	f.Uint32Var(&p.tasks.Retries, "retries", 0, "number of retries for a job's failed task")
	f.DurationVar(&p.taskTimeout, "task-timeout", 0, "maximum run time of each task of a job")
	f.StringVar(&p.tasks.Schedule, "schedule", "", "run the job on a cron `SCHEDULE`, such as \"0 3 * * *\"")
	f.StringVar(&p.tasks.TimeZone, "time-zone", "", "time zone for --schedule, such as Europe/Berlin (default UTC)")
	f.BoolVar(&p.tasks.Replace, "replace", false,
		"if a cron job is still running at its next scheduled time, replace that run instead of skipping the new one")
	imagecmd.AddPullFlag(cmd, &p.pull)
	completion.Flag(sess, cmd, "image", completion.Names[*argonv1.Image])
	completion.Flag(sess, cmd, "network", completion.Names[*argonv1.Network])
	completion.Flag(sess, cmd, "messaging-group", completion.Names[*argonv1.App])
	completion.Flag(sess, cmd, "allow-messaging", completion.Names[*argonv1.App])
	cmd.MarkFlagsMutuallyExclusive("singleton", "instances")
	cmd.MarkFlagsMutuallyExclusive("pin", "may-move")
	completion.Words(cmd, "priority", "low", workload.DefaultPriority, "high", "highest")
}

// source returns the image name or file given on the command line, or "" if there is none.
func (p *appFlags) source(cmd *cobra.Command, args []string) string {
	if at := cmd.ArgsLenAtDash(); at >= 0 {
		args = args[:at]
	}
	if len(args) > 1 {
		return imagecmd.FileSource(args[1])
	}
	return p.image
}

// read applies the given flags and arguments to a spec.
func (p *appFlags) read(cmd *cobra.Command, args []string, s *argonv1.AppSpec) (err error) {
	if s.Template == nil {
		s.Template = &argonv1.MachineSpec{}
	}
	if s.Template.Container == nil {
		s.Template.Container = &argonv1.Container{}
	}
	given, of, c := cmd.Flags().Changed, s.GetTemplate(), s.GetTemplate().GetContainer()
	if at := cmd.ArgsLenAtDash(); at >= 0 {
		c.Arguments = args[at:]
	}
	set := func(flag string, do func()) {
		if given(flag) {
			do()
		}
	}
	set("instances", func() { p.instances.apply(s) })
	set("singleton", func() { s.Singleton, s.Instances = p.singleton, new(uint32(1)) })
	set("memory", func() { of.MemoryBytes = p.memory.Bytes })
	set("writable-layer", func() { c.WritableLayerBytes = p.layer.Bytes })
	set("pids-limit", func() { c.PidsLimit = p.pidsLimit })
	set("cap-add", func() { c.Capabilities = capabilityNames(slices.Concat(c.GetCapabilities(), p.capabilities)) })
	set("cpus", func() { of.Cpus = p.cpus })
	set("user", func() { c.User = p.user })
	set("workdir", func() { c.WorkDir = p.workDir })
	set("messaging-group", func() { c.MessagingGroup = p.messagingGroup })
	set("allow-messaging", func() {
		s.AllowMessaging = slices.Compact(slices.Sorted(slices.Values(slices.Concat(s.GetAllowMessaging(), p.allowMessaging))))
	})
	set("reload-signal", func() { c.ReloadSignal = p.reloadSignal })
	set("terminal", func() { c.Terminal = p.terminal })
	set("read-only", func() { c.ReadOnly = p.readOnly })
	set("zone", func() { s.Zone = p.zone })
	set("on-label", func() { proto.Merge(s, &argonv1.AppSpec{ServerLabels: p.serverLabels}) })
	set("update-deadline", func() { s.UpdateDeadline = durationpb.New(p.updateDeadline) })
	set("stop-timeout", func() { of.StopTimeout = durationpb.New(p.stopTimeout) })
	set("min-available", func() { s.MinAvailable = p.minAvailable })
	set("pin", func() {
		of.Rebalance = workload.RebalancePolicyIf(p.pin, argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER)
	})
	set("may-move", func() {
		of.Rebalance = workload.RebalancePolicyIf(p.mayMove, argonv1.RebalancePolicy_REBALANCE_POLICY_ALWAYS)
	})
	if given("priority") {
		if of.Priority, err = workload.ParsePriority(p.priority); err != nil {
			return command.Usagef(cmd, "--priority %s: %v", p.priority, err)
		}
	}
	if given("on-failure") {
		of.OnFailure, err = cliflag.ParseEnum[argonv1.FailoverPolicy](strings.TrimSuffix(p.onFailure, "auto"),
			"restart, stay or auto")
		if err != nil {
			return command.Usagef(cmd, "--on-failure %s: %v", p.onFailure, err)
		}
	}
	if given("on-update-failure") {
		s.OnUpdateFailure, err = cliflag.ParseEnum[argonv1.OnUpdateFailure](strings.TrimSuffix(p.onUpdateFailure,
			"auto"), "rollback, pause or auto")
		if err != nil {
			return command.Usagef(cmd, "--on-update-failure %s: %v", p.onUpdateFailure, err)
		}
	}
	limits := cmp.Or(proto.CloneOf(of.GetLimits()), &argonv1.Limits{})
	set("cpu-cap", func() { limits.CpuPercent = uint32(p.cpuCap) })
	set("cpu-weight", func() { limits.CpuWeight = p.cpuWeight })
	set("network-rate", func() { limits.NetworkBytesPerSecond = uint64(p.networkRate) })
	if of.Limits = limits; proto.Equal(limits, &argonv1.Limits{}) {
		of.Limits = nil
	}
	if err := p.readJob(given, s); err != nil {
		return command.Usagef(cmd, "%v", err)
	}
	if err := p.options.read(given, c); err != nil {
		return command.Usagef(cmd, "%v", err)
	}
	if err := p.addLists(s); err != nil {
		return command.Usagef(cmd, "%v", err)
	}
	if err := p.lifecycle.read(given, s); err != nil {
		return command.Usagef(cmd, "%v", err)
	}
	return nil
}

// readJob applies the given job flags to a spec.
func (p *appFlags) readJob(given func(string) bool, s *argonv1.AppSpec) error {
	if s.Job == nil && (p.job || p.tasks.GetSchedule() != "") {
		s.Job = &argonv1.Job{}
	}
	for flag, do := range map[string]func(){
		"tasks":        func() { s.Job.Tasks = p.tasks.GetTasks() },
		"parallel":     func() { s.Job.Parallel = p.tasks.GetParallel() },
		"retries":      func() { s.Job.Retries = p.tasks.GetRetries() },
		"task-timeout": func() { s.Job.TimeLimit = durationpb.New(p.taskTimeout) },
		"schedule":     func() { s.Job.Schedule = p.tasks.GetSchedule() },
		"time-zone":    func() { s.Job.TimeZone = p.tasks.GetTimeZone() },
		"replace":      func() { s.Job.Replace = p.tasks.GetReplace() },
	} {
		if !given(flag) {
			continue
		}
		if s.Job == nil {
			return fmt.Errorf("--%s applies only to a job: add --job or a schedule", flag)
		}
		do()
	}
	return nil
}

// addLists adds the entries of the list flags to s.
func (p *appFlags) addLists(s *argonv1.AppSpec) error {
	ports, errPorts := workload.ParsePorts(p.ports)
	networks, errNetworks := network.ParseInterfaces(p.networks)
	volumes, errVolumes := workload.ParseAppVolumes(p.volumes, s.GetVolumes()...)
	files, errFiles := secret.ParseFiles(p.secrets)
	variables, errVariables := secret.ParseVariables(p.envSecrets)
	shares, errShares := workload.ParseShares(p.shares)
	if err := cmp.Or(errPorts, errNetworks, errVolumes, errFiles, errVariables, errShares); err != nil {
		return err
	}
	s.Template.Shares = cliflag.AddEntries(s.Template.GetShares(), shares, (*argonv1.ShareMount).GetPath)
	s.Volumes = cliflag.AddEntries(s.GetVolumes(), volumes, (*argonv1.AppVolume).GetName)
	s.Template.Ports = cliflag.AddEntries(s.Template.GetPorts(), ports, portKey)
	s.Template.Networks = cliflag.AddEntries(s.Template.GetNetworks(), networks, (*argonv1.NetworkInterface).GetNetworkId)
	s.Template.Container.Secrets = cliflag.AddEntries(s.Template.Container.GetSecrets(), append(files, variables...), SecretKey)
	return nil
}

// mergeEnv adds the environment variables of the second list to the first, replacing variables with
// the same name.
func mergeEnv(has, set []string) []string {
	for _, e := range set {
		has = slices.DeleteFunc(has, func(old string) bool { return strings.HasPrefix(old, envKey(e)+"=") })
		has = append(has, e)
	}
	return has
}
