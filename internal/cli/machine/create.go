package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/image"
	"github.com/argon-cluster/argon/internal/cli/network"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/cli/workload"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	images "github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

func createCommand(sess *session.Session) *cobra.Command {
	var flags createFlags
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create and start a machine",
		Long: `Creates a machine and starts it on a server that the cluster chooses. Its boot
disk is created from an image, or it uses existing volumes and boots from the
first. If its server fails, the machine restarts on another server.

An image with cloud-init receives the machine's name and the given user, keys
and data. For an image imported from an OVA, the OVA's vCPUs, memory and
firmware are the defaults.

The machine joins the network "default", if it exists, and gets an address and a
DNS name there. Outbound traffic uses its server's address. External hosts reach
its published ports at any server's address. Use --network to join other
networks (see "argon network"), or --network user to join none.

With --container, the machine is a system container: it runs a whole
distribution on its server's kernel, like an LXC container. Its image is a root
file system archive or a container image, and each --volume is NAME:PATH.`,
		Example: `  argon machine create web --image debian --disk 10GiB --publish 8080:80
  argon machine create web --image debian:13
  argon machine create web --image https://example.org/debian-12.qcow2
  argon machine create web --image debian --user alice --ssh-key ~/.ssh/id_ed25519.pub
  argon machine create db --volume db-root --volume db-data --cpus 4 --memory 8GiB
  argon machine create spare --image debian --replicas 3 --stopped
  argon machine create shop1 --image debian --network shop
  argon machine create near --image debian --on s2
  argon machine create dns --container --image ./debian-13-standard.tar.zst
  argon machine create old --hardware legacy --cdrom install --disk 20GiB`,
		Args: command.Takes("NAME"),
	}
	f := cliflag.AddFormat(cmd)
	flags.add(sess, cmd)
	wait.Add(cmd)
	var req *argonv1.Machine
	cmd.PreRunE = func(cmd *cobra.Command, args []string) (err error) {
		req, err = flags.request(cmd, args[0])
		return err
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		res, err := create(ctx, sess, c, req)
		if err != nil {
			return err
		}
		sess.Warn(res.GetWarnings())
		return showNew(ctx, sess, c, res.GetResource().GetMachine(), req.GetSpec().GetStopped(), wait, *f)
	})
	command.GroupFlags(cmd, flagGroups)
	return cmd
}

// showNew prints a newly created machine. It first waits for the machine to run, unless the machine
// was created in the stopped state.
func showNew(
	ctx context.Context, sess *session.Session, c *client.Client, v *argonv1.Machine, stopped bool,
	wait cliflag.Wait, f output.Format,
) error {
	if stopped || v.GetSpec().GetTemplate() {
		return printMachine(sess, f, v)
	}
	return waitAndPrint(ctx, sess, c, v.GetMeta().GetName(), wait, UntilRunning(), f)
}

// createFlags holds the flags that define a new machine.
type createFlags struct {
	req              argonv1.Machine // fields that need no parsing
	spec             specFlags
	disk             cliflag.WholeSize
	volumes, ports   []string
	networks, shares []string
	boot             cloudInitFlags
	system           systemFlags
}

func (c *createFlags) add(sess *session.Session, cmd *cobra.Command) {
	c.disk = cliflag.DiskSize()
	c.addCommon(sess, cmd)
	flags := cmd.Flags()
	flags.StringVar(&c.req.Spec.Image, "image", "",
		"image for the boot disk, as `NAME|FILE|URL`; "+
			"a file or URL, which contains a slash, and a cloud image such as debian:13 are imported first")
	flags.Var(&c.disk, "disk", "size of the boot disk, such as 20GiB; a plain number means GiB (default: the image's size)")
	flags.StringArrayVar(&c.volumes, "volume", nil, "attach an existing volume (repeatable; the first is the boot disk)")
	flags.StringVar(&c.req.Spec.Cd, "cdrom", "",
		"insert the ISO `IMAGE` into the CD drive; with --disk and no --image, the disk is empty and the machine boots from the CD")
	flags.StringVar(&c.req.Spec.Floppy, "floppy", "",
		"insert `IMAGE` into the floppy drive; with --disk and no --image, the disk is empty and the machine boots from the floppy")
	completion.Flag(sess, cmd, "floppy", completion.Names[*argonv1.Image])
	flags.StringArrayVar(&c.shares, "share", nil,
		"mount a share through cloud-init, as `NAME:PATH[,ro]`, such as home:/mnt/home (repeatable)")
	c.boot.add(cmd)
	c.system.add(cmd)
	completion.Flag(sess, cmd, "image", completion.Names[*argonv1.Image])
	completion.Flag(sess, cmd, "cdrom", completion.Names[*argonv1.Image])
	completion.Flag(sess, cmd, "volume", completion.Names[*argonv1.Volume])
}

// addCommon adds the flags that do not depend on the boot source.
func (c *createFlags) addCommon(sess *session.Session, cmd *cobra.Command) {
	c.spec, c.req.Meta, c.req.Spec = defaultSpec(), &argonv1.Meta{}, &argonv1.MachineSpec{}
	c.spec.add(cmd)
	flags := cmd.Flags()
	flags.Uint32Var(&c.req.Spec.Replicas, "replicas", 0, "number of replicas of the boot disk in the mirror: 1, 2 or 3 (default 2)")
	workload.AddPublish(cmd, &c.ports)
	cliflag.AddStorage(cmd, &c.req.Spec.Storage)
	addNetworks(sess, cmd, &c.networks)
	cliflag.AddLabels(cmd, &c.req.Meta.Labels)
	cliflag.AddProtection(cmd, &c.req.Meta.DeletionProtection)
	flags.StringVar(&c.req.Spec.On, "on", "", "`SERVER` on which the machine first starts (default: chosen by the cluster)")
	completion.Flag(sess, cmd, "on", completion.ServerNames)
	flags.BoolVar(&c.req.Spec.Stopped, "stopped", false, "do not start the machine")
}

// request builds the request from the flags. Where a flag was not set, the default comes from the
// image (see MachineHints).
func (c *createFlags) request(cmd *cobra.Command, name string) (*argonv1.Machine, error) {
	req := &c.req
	req.Meta.Name, req.Spec.DiskBytes = name, c.disk.Bytes
	settings, _, err := c.spec.read(cmd)
	if err != nil {
		return nil, err
	}
	proto.Merge(req.Spec, settings)
	req.Spec.VolumeIds = c.volumes
	if err := c.system.apply(req.GetSpec()); err != nil {
		return nil, command.Usagef(cmd, "%v", err)
	}
	if req.Spec.Ports, err = workload.ParsePorts(c.ports); err != nil {
		return nil, command.Usagef(cmd, "%v", err)
	}
	if req.Spec.Shares, err = workload.ParseShares(c.shares); err != nil {
		return nil, command.Usagef(cmd, "%v", err)
	}
	if len(c.networks) > 0 {
		if req.Spec.Networks, err = network.ParseInterfaces(c.networks); err != nil {
			return nil, command.Usagef(cmd, "%v", err)
		}
	}
	if req.Spec.CloudInit, err = c.boot.read(); err != nil {
		return nil, command.Usagef(cmd, "%v", err)
	}
	switch {
	case req.GetSpec().GetImage() == "" && len(c.volumes) == 0 &&
		req.GetSpec().GetCd()+req.GetSpec().GetFloppy()+req.GetSpec().GetDirectBoot().GetKernel() == "" &&
		!hardware.BootsFromNetwork(req.GetSpec().GetModel(), 0):
		return nil, command.Usagef(cmd, "nothing to boot from: specify --image, --volume or --cdrom")
	case c.spec.cpus == 0 || c.spec.memory.Bytes == 0:
		return nil, command.Usagef(cmd, "--cpus and --memory must be greater than zero")
	}
	return req, cliflag.CheckReplicas(cmd, req.GetSpec().GetReplicas())
}

// create creates a machine whose image may be a name, a file or a URL.
func create(
	ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.Machine,
) (_ *argonv1.CreateResourceResponse, err error) {
	if record.IsSystemContainer(req.GetSpec()) && req.GetSpec().GetImage() != "" {
		return createFromApp(ctx, sess, c, req, image.AppSource{Format: images.RootDisk})
	}
	if url := req.GetSpec().GetImage(); fetch.IsRemote(url) {
		req.Spec.Image = ""
		return createFromURL(ctx, sess, c, req, url)
	}
	if req.Spec.Image, err = image.Resolve(ctx, sess, c, req.GetSpec().GetImage()); err != nil {
		return nil, err
	}
	return session.CallWithProgress(ctx, sess, "creating machine "+req.GetMeta().GetName(), c.Resources.CreateResource,
		client.CreateRequest(req))
}

func createFromURL(
	ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.Machine, url string,
) (*argonv1.CreateResourceResponse, error) {
	stream, err := c.Machines.CreateMachineFromUrl(ctx, &argonv1.CreateMachineFromUrlRequest{Machine: req, Url: url})
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	bar := &transfer.PhaseBar{Sess: sess}
	for stream.Receive() && stream.Msg().GetImage() == "" {
		bar.Show(stream.Msg().GetPhase(), stream.Msg().GetDoneBytes(), stream.Msg().GetTotalBytes())
	}
	bar.Finish()
	if err := stream.Err(); err != nil {
		return nil, explainImageError(err)
	}
	if stream.Msg().GetImported() {
		fmt.Fprintf(sess.Err, "image %s imported\n", stream.Msg().GetImage())
	}
	defer sess.StartProgress("creating machine " + req.GetMeta().GetName()).Stop()
	var res *argonv1.CreateResourceResponse
	for stream.Receive() {
		res = &argonv1.CreateResourceResponse{Resource: schema.Wrap(stream.Msg().GetMachine()), Warnings: stream.Msg().GetWarnings()}
	}
	if res == nil {
		return nil, cmp.Or(stream.Err(), errors.New("machine create: the server sent no result"))
	}
	return res, nil
}

// explainImageError improves an error about an image's URL or name. It adds the command's name as a
// prefix, and adds advice if the image name is taken.
func explainImageError(err error) error {
	detail := client.DetailOf(err)
	switch reason := detail.GetReason(); {
	case detail.GetKind() == "image" && reason == argonv1.ErrorReason_ERROR_REASON_EXISTS:
		return fmt.Errorf("machine create: %s: %s", command.DescribeError(err), image.ConflictHint(detail.GetName()))
	case detail.GetKind() == "image" && reason == argonv1.ErrorReason_ERROR_REASON_INVALID:
		return fmt.Errorf("machine create: %s", command.DescribeError(err))
	}
	return err
}
