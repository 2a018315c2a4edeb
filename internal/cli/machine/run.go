package machine

import (
	"context"
	"strings"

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

// This file: `argon machine run`.

func runCommand(sess *session.Session) *cobra.Command {
	var flags runFlags
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use:   "run NAME [FILE] [-- ARGUMENT...]",
		Short: "Run a program in a machine of its own",
		Long: `Makes a machine that runs the program of an image and nothing else, on a kernel
of its own: for what must be kept apart from others better than a container does
it. It is a machine like any other: it starts elsewhere if its server is lost,
can be migrated, and has snapshots.

` + workload.AppSources + `

A volume is given as NAME:PATH, and is made if it is not there. Behind a comma
may follow size=SIZE (10GiB), replicas=N (2), local for one that stays on its
server, class=CLASS and only-on=KEY=VALUE for the disks and servers that may
keep it, xfs instead of ext4, and ro for one that is only read.

What the program prints is on the machine's console. A stop asks it to end. When
it ends by itself, the machine is switched off. What it writes stays: its disk
begins with the image's files.

The kernel is that of the server that is asked, which needs to have one.`,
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
	var req *argonv1.CreateMachineRequest
	cmd.PreRunE = func(cmd *cobra.Command, args []string) (err error) {
		req, err = flags.request(cmd, args)
		return err
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		disk, imported, err := imagecmd.ImportApp(ctx, sess, c, image.AppDisk, req.GetImage(), args[0])
		if err != nil {
			return err
		}
		req.Image = disk
		res, err := session.CallWithProgress(ctx, sess, "making machine "+req.GetName(), c.Machines.CreateMachine, req)
		if err != nil {
			imagecmd.RemoveUnused(ctx, sess, c, imported)
			return err
		}
		sess.Warn(res.GetWarnings())
		return showNew(ctx, sess, c, res.GetMachine(), req.GetStopped(), wait, *f)
	})
	command.GroupFlags(cmd, runFlagGroups)
	return cmd
}

// usualDisk is what such a machine's disk has if nobody says more, in bytes.
const usualDisk = 10 << 30

// runFlags say what a machine is to be, and what it runs.
type runFlags struct {
	createFlags
	image               string
	container           argonv1.Container
	secrets, envSecrets []string
}

func (r *runFlags) add(sess *session.Session, cmd *cobra.Command) {
	r.disk = cliflag.DiskSize()
	r.disk.Bytes = usualDisk
	r.addAny(sess, cmd)
	f := cmd.Flags()
	f.StringVar(&r.image, "image", "", "run this image, `IMAGE|FILE`")
	f.Var(&r.disk, "disk", "size of its disk, which grows as it is written to; a number alone is GiB")
	f.StringArrayVarP(&r.container.Environment, "env", "e", nil, "set this variable for it, `NAME=VALUE`; repeated")
	f.StringVar(&r.container.User, "user", "", "run it as this `USER[:GROUP]` (default: the image's)")
	f.StringVar(&r.container.WorkDir, "workdir", "", "begin in this `DIR` (default: the image's)")
	secret.AddFlags(cmd, &r.secrets, &r.envSecrets)
	f.StringArrayVar(&r.volumes, "volume", nil, "mount this `VOLUME`, such as data:/var/data,size=20GiB; repeated")
	completion.Flag(sess, cmd, "image", completion.ImageNames)
	_ = f.MarkHidden("firmware") // the disk is made for one
}

// request reads the flags. Its image is what was said, not yet one of the cluster.
func (r *runFlags) request(cmd *cobra.Command, args []string) (*argonv1.CreateMachineRequest, error) {
	own := args
	if at := cmd.ArgsLenAtDash(); at >= 0 {
		own, r.container.Arguments = args[:at], args[at:]
	}
	r.req.Image = r.image
	if len(own) > 1 {
		r.req.Image = imagecmd.FileSource(own[1])
	}
	if r.req.GetImage() == "" {
		return nil, command.Usagef(cmd, "say what it runs: --image IMAGE, or a FILE")
	}
	for _, e := range r.container.GetEnvironment() {
		if name, _, ok := strings.Cut(e, "="); !ok || name == "" {
			return nil, command.Usagef(cmd, "--env %q is not NAME=VALUE", e)
		}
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
	if r.req.Volumes, err = workload.ParseAppVolumes(r.volumes); err != nil {
		return nil, command.Usagef(cmd, "%v", err)
	}
	r.volumes = nil // they are not there for sure
	req, err := r.createFlags.request(cmd, own[0])
	if err != nil {
		return nil, err
	}
	req.Spec.Container = &r.container
	return req, nil
}
