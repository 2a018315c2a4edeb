package machine

import (
	"context"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	imagecmd "github.com/argon-cluster/argon/internal/cli/image"
	"github.com/argon-cluster/argon/internal/cli/secret"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/workload"
	"github.com/argon-cluster/argon/internal/image"
)

func runCommand(sess *session.Session) *cobra.Command {
	var flags runFlags
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use:   "run NAME [FILE] [-- ARGUMENT...]",
		Short: "Run a container image in its own virtual machine",
		Long: `Creates a machine that runs only a container image's process, on its own kernel.
Use it for workloads that need stronger isolation than a container. Like any
other machine, it restarts elsewhere if its server is lost, can be
live-migrated, and supports snapshots.

` + workload.AppSources + `

A volume is given as NAME:PATH and is created if it does not exist. These
comma-separated options may follow: size=SIZE (default 10GiB), replicas=N
(default 2), local for a volume that stays on its server, store=NAME to keep it
in a Ceph store, class=CLASS and only-on=KEY=VALUE to select its disks and
servers, xfs instead of ext4, and ro for read-only.

The process's output goes to the machine's console. Stopping the machine asks
the process to exit, and the machine powers off when it exits. The disk starts
with the image's files and keeps what the process writes.

The kernel comes from the server that handles the request, which must have one.`,
		Example: `  argon machine run web --image nginx:1.27 --publish 80:80
  argon machine run guest ./service --memory 256MiB -- --listen :80
  argon machine run files --image minio/minio --volume files:/data,xfs \
      --env-secret MINIO_ROOT_PASSWORD=files-password -- server /data`,
		Args:              workload.AppArgs,
		ValidArgsFunction: completion.ThenFiles(sess, nil),
	}
	f := cliflag.AddFormat(cmd)
	flags.add(sess, cmd)
	wait.Add(cmd)
	var req *argonv1.Machine
	cmd.PreRunE = func(cmd *cobra.Command, args []string) (err error) {
		req, err = flags.request(cmd, args)
		return err
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := createFromApp(ctx, sess, c, req, imagecmd.AppSource{Format: image.AppDisk, Pull: flags.pull})
		if err != nil {
			return err
		}
		sess.Warn(res.GetWarnings())
		return showNew(ctx, sess, c, res.GetResource().GetMachine(), req.GetSpec().GetStopped(), wait, *f)
	})
	command.GroupFlags(cmd, runFlagGroups)
	return cmd
}

// createFromApp creates a machine whose disk is built from a container image, which is imported if necessary.
func createFromApp(
	ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.Machine, source imagecmd.AppSource,
) (*argonv1.CreateResourceResponse, error) {
	source.Source, source.Workload = req.GetSpec().GetImage(), req.GetMeta().GetName()
	disk, imported, err := source.Resolve(ctx, sess, c)
	if err != nil {
		return nil, err
	}
	req.Spec.Image = disk
	res, err := session.CallWithProgress(ctx, sess, "creating machine "+source.Workload, c.Resources.CreateResource, client.CreateRequest(req))
	if err != nil {
		imagecmd.RemoveUnused(ctx, sess, c, imported)
	}
	return res, err
}

// defaultRunDisk is the default disk size of a machine created by `argon machine run`, in bytes.
const defaultRunDisk = 10 << 30

// runFlags configures a machine and the process that it runs.
type runFlags struct {
	pull argonv1.PullPolicy

	createFlags
	image               string
	container           argonv1.Container
	entrypoint          string
	env                 workload.Env
	secrets, envSecrets []string
}

func (r *runFlags) add(sess *session.Session, cmd *cobra.Command) {
	r.disk = cliflag.DiskSize()
	r.disk.Bytes = defaultRunDisk
	r.addCommon(sess, cmd)
	f := cmd.Flags()
	f.StringVar(&r.image, "image", "", "container image to run: an image name, a registry reference or a local file, as `IMAGE|FILE`")
	f.Var(&r.disk, "disk", "size of the thin-provisioned disk; a plain number means GiB")
	r.env.Add(cmd)
	f.StringVar(&r.entrypoint, "entrypoint", "", workload.EntrypointUsage)
	f.StringVar(&r.container.User, "user", "", "run as `USER[:GROUP]` (default: the image's user)")
	f.StringVar(&r.container.WorkDir, "workdir", "", "working directory `DIR` (default: the image's)")
	secret.AddFlags(cmd, &r.secrets, &r.envSecrets)
	f.StringArrayVar(&r.volumes, "volume", nil,
		"mount a volume, as `NAME:PATH[,OPTION...]`, such as data:/var/data,size=20GiB (repeatable)")
	imagecmd.AddPullFlag(cmd, &r.pull)
	completion.Flag(sess, cmd, "image", completion.Names[*argonv1.Image])
	_ = f.MarkHidden("firmware") // the disk is built for one firmware
}

// request builds the machine from the flags. The request's image field holds the image
// source exactly as the user gave it. That image has not been imported yet.
func (r *runFlags) request(cmd *cobra.Command, args []string) (*argonv1.Machine, error) {
	own := args
	if at := cmd.ArgsLenAtDash(); at >= 0 {
		own, r.container.Arguments = args[:at], args[at:]
	}
	r.req.Spec.Image = r.image
	if len(own) > 1 {
		r.req.Spec.Image = imagecmd.FileSource(own[1])
	}
	if r.req.GetSpec().GetImage() == "" {
		return nil, command.Usagef(cmd, "specify what to run with --image IMAGE or a FILE")
	}
	if cmd.Flags().Changed("entrypoint") {
		r.container.Command = []string{r.entrypoint}
	}
	var err error
	if r.container.Environment, err = r.env.Read(); err != nil {
		return nil, command.Usagef(cmd, "%v", err)
	}
	files, err := secret.ParseFiles(r.secrets)
	if err != nil {
		return nil, command.Usagef(cmd, "%v", err)
	}
	variables, err := secret.ParseVariables(r.envSecrets)
	if err != nil {
		return nil, command.Usagef(cmd, "%v", err)
	}
	r.container.Secrets = append(files, variables...)
	if r.req.Spec.Volumes, err = workload.ParseAppVolumes(r.volumes); err != nil {
		return nil, command.Usagef(cmd, "%v", err)
	}
	r.volumes = nil // keep them out of spec.VolumeIds, which requires existing volumes
	req, err := r.createFlags.request(cmd, own[0])
	if err != nil {
		return nil, err
	}
	req.Spec.Container = &r.container
	return req, nil
}
