package cli

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file: `argon machine create`.

func (a *session) machineCreateCommand() *cobra.Command {
	var flags createFlags
	var wait waitFlags
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Make a machine and start it",
		Long: `Makes a machine and starts it on a server that the cluster chooses. Its first
disk is made from an image, or it takes volumes that exist; the first one boots.
If its server is lost, it starts again on another.

An image with cloud-init finds the machine's name, and the user, keys and data
that are given. What an OVA said of processors, memory and firmware is the
default for its image.

It is in the network "default", if there is one, with an address and a name by
which other machines there reach it. It reaches hosts outside with its server's
address, and they reach it by its published ports, at any server's address. With
--network it is in others (see "argon network"), with --network user in none.`,
		Example: `  argon machine create web --image debian --disk 10GiB --publish 8080:80
  argon machine create web --image https://example.org/debian-12.qcow2
  argon machine create web --image debian --user alice --ssh-key ~/.ssh/id_ed25519.pub
  argon machine create db --volume db-root --volume db-data --cpus 4 --memory 8GiB
  argon machine create spare --image debian --replicas 3 --stopped
  argon machine create shop1 --image debian --network shop
  argon machine create near --image debian --on s2
  argon machine create old --hardware legacy --cdrom install --disk 20GiB`,
		Args: takes("NAME"),
	}
	f := addFormat(cmd)
	flags.add(a, cmd)
	wait.add(cmd)
	var req *argonv1.CreateMachineRequest
	cmd.PreRunE = func(cmd *cobra.Command, args []string) (err error) {
		req, err = flags.request(cmd, args[0])
		return err
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		var err error
		if req.Image, err = a.namedImage(ctx, c, req.GetImage()); err != nil {
			return err
		}
		res, err := waiting(ctx, a, "making machine "+req.GetName(), c.Machines.CreateMachine, req)
		if err != nil {
			return err
		}
		a.warn(res.GetWarnings())
		return a.showNew(ctx, c, res.GetMachine(), req.GetStopped(), wait, *f)
	})
	return cmd
}

// showNew shows a machine that was just made: as soon as it runs, unless it is to stay stopped.
func (a *session) showNew(ctx context.Context, c *client.Client, v *argonv1.MachineView, stopped bool, wait waitFlags, f format) error {
	if stopped {
		return a.printMachine(f, v)
	}
	return a.waitAndPrint(ctx, c, v.GetMachine().GetMeta().GetName(), wait, toRun(), f)
}

// createFlags say what a new machine is to be.
type createFlags struct {
	req            argonv1.CreateMachineRequest // what needs no reading
	spec           specFlags
	disk           wholeSize
	volumes, ports []string
	networks       []string
	boot           bootFlags
}

func (c *createFlags) add(a *session, cmd *cobra.Command) {
	c.disk = diskSize()
	c.addAny(a, cmd)
	flags := cmd.Flags()
	flags.StringVar(&c.req.Image, "image", "", "make the boot disk from this image; `NAME|FILE|URL`: with a slash in it, it is imported first")
	flags.Var(&c.disk, "disk", "size of that disk, such as 20GiB; a number alone is GiB (default: the image's)")
	flags.StringArrayVar(&c.volumes, "volume", nil, "use this volume; repeated, the first one boots")
	flags.StringVar(&c.req.Cd, "cdrom", "", "have this `IMAGE` of an ISO file in its drive; with --disk and no --image, the disk is empty, and the CD boots")
	flags.StringVar(&c.req.Floppy, "floppy", "", "the same for the `IMAGE` of a floppy")
	a.completeFlag(cmd, "floppy", imageNames)
	c.boot.add(cmd)
	a.completeFlag(cmd, "image", imageNames)
	a.completeFlag(cmd, "cdrom", imageNames)
	a.completeFlag(cmd, "volume", volumeNames)
}

// addAny adds the flags that are the same whatever the machine boots from.
func (c *createFlags) addAny(a *session, cmd *cobra.Command) {
	c.spec = usualSpec()
	c.spec.add(cmd)
	flags := cmd.Flags()
	flags.Uint32Var(&c.req.Replicas, "replicas", 2, "how many servers keep a copy of that disk: 1, 2 or 3")
	addPublish(cmd, &c.ports)
	addStorage(cmd, &c.req.Storage)
	a.addNetworks(cmd, &c.networks)
	addNewLabels(cmd, &c.req.Labels)
	addProtection(cmd, &c.req.DeletionProtection)
	flags.StringVar(&c.req.On, "on", "", "start it on this server first (default: the cluster chooses)")
	a.completeFlag(cmd, "on", serverNames)
	flags.BoolVar(&c.req.Stopped, "stopped", false, "do not start it")
}

// request reads the flags. An image's hints count where the user said nothing.
func (c *createFlags) request(cmd *cobra.Command, name string) (*argonv1.CreateMachineRequest, error) {
	req := &c.req
	req.Name, req.DiskBytes = name, c.disk.bytes
	var err error
	if req.Spec, _, err = c.spec.read(cmd); err != nil {
		return nil, err
	}
	req.Spec.VolumeIds = c.volumes
	if req.Spec.Ports, err = parsePorts(c.ports); err != nil {
		return nil, usage(cmd, "%v", err)
	}
	if len(c.networks) > 0 {
		if req.Spec.Networks, err = parseInterfaces(c.networks); err != nil {
			return nil, usage(cmd, "%v", err)
		}
	}
	if req.Spec.CloudInit, err = c.boot.firstBoot(); err != nil {
		return nil, usage(cmd, "%v", err)
	}
	switch {
	case req.GetImage() == "" && len(c.volumes) == 0 && req.GetCd()+req.GetFloppy() == "" && !hardware.BootsFromNetwork(req.GetSpec().GetModel(), 0):
		return nil, usage(cmd, "nothing to boot from: give --image, --volume or --cdrom")
	case c.spec.cpus == 0 || c.spec.memory.bytes == 0:
		return nil, usage(cmd, "a machine needs at least one of --cpus and some --memory")
	}
	return req, checkReplicas(cmd, req.GetReplicas())
}

// addPublish gives a command the flag that publishes ports.
func addPublish(cmd *cobra.Command, ports *[]string) {
	cmd.Flags().StringArrayVarP(ports, "publish", "p", nil, "reach the machine's port at every server's address, `CLUSTER:GUEST[/udp]`; repeated")
}

// parsePorts reads CLUSTER:GUEST pairs, or one number for both.
func parsePorts(specs []string) ([]*argonv1.PublishedPort, error) {
	var ports []*argonv1.PublishedPort
	for _, spec := range specs {
		numbers, protocol, _ := strings.Cut(spec, "/")
		cluster, guest, pair := strings.Cut(numbers, ":")
		if !pair {
			guest = cluster
		}
		from, errFrom := strconv.ParseUint(cluster, 10, 16)
		to, errTo := strconv.ParseUint(guest, 10, 16)
		if errFrom != nil || errTo != nil || from == 0 || to == 0 || protocol != "" && protocol != "udp" && protocol != "tcp" {
			return nil, fmt.Errorf("--publish %q is not CLUSTER:GUEST, two ports such as 8080:80 or 53:53/udp", spec)
		}
		ports = append(ports, &argonv1.PublishedPort{ClusterPort: uint32(from), GuestPort: uint32(to), Udp: protocol == "udp"})
	}
	return ports, nil
}
