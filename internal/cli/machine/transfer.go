package machine

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/renameio/v2"
	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/network"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/cli/workload"
	"github.com/argon-cluster/argon/internal/image/vmimport"
)

func importCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.Machine{Meta: &argonv1.Meta{}, Spec: &argonv1.MachineSpec{}}
	spec := defaultSpec()
	var format string
	var ports, networks []string
	var running p2vFlags
	cmd := &cobra.Command{
		Use:   "import NAME FILE...",
		Short: "Import a machine from disk files or a running host",
		Long: `Creates a stopped machine from another platform's disks. The files are disk
images, with the boot disk first; an OVA, an XVA, a Proxmox VE backup or an
Incus export; or a libvirt XML, xl or OVF file with its disks. Their settings
for vCPUs, memory, firmware, hardware and NICs become the defaults.

A Proxmox VE backup or an Incus export of an LXC container becomes a system
container. Each setting that is not carried over is listed.

A disk may be in any image format (see "argon image import"). List its
backing files, parents and extents too, because no other file is read.

With --ssh, the disks are copied from a running host (P2V). The host needs sh,
dd and a checksum program, and nothing is installed on it. Repeat the copy as
often as you like; each pass sends only the changes. Make the final pass with
all writes stopped, and the machine then replaces the host.`,
		Example: `  argon machine import web web.ova
  argon machine import db root.vmdk data.vdi --memory 8GiB --cpus 4
  argon machine import web web.xml web.qcow2 base.qcow2 --publish 2222:22
  argon machine import shop vzdump-qemu-100.vma.zst --network office
  argon machine import dns vzdump-lxc-101.tar.zst --network office
  argon machine start web
  argon machine import old --ssh root@old --disk /dev/sda
  argon machine import old --ssh root@old --last --stop /root/quiet.sh`,
		Args: func(cmd *cobra.Command, args []string) error {
			if running.host != "" && len(args) == 1 {
				return nil
			}
			if len(args) < 2 || running.host != "" {
				return command.Usagef(cmd, "NAME and at least one FILE are required")
			}
			return nil
		},
		ValidArgsFunction: completion.ThenFiles(sess, nil),
	}
	f := cliflag.AddFormat(cmd)
	flags := cmd.Flags()
	flags.StringVar(&format, "format", "", strings.Join(transfer.ImageFormats, ", ")+" (default: autodetected)")
	flags.Uint32Var(&req.Spec.Replicas, "replicas", 0, "number of replicas of each disk in the mirror: 1, 2 or 3 (default 2)")
	spec.add(cmd)
	workload.AddPublish(cmd, &ports)
	addNetworks(sess, cmd, &networks)
	cliflag.AddStorage(cmd, &req.Spec.Storage)
	running.add(cmd)
	completion.Words(cmd, "format", transfer.ImageFormats...)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		settings, _, err := spec.read(cmd)
		if err := cmp.Or(err, running.check(cmd)); err != nil {
			return err
		}
		proto.Merge(req.Spec, settings)
		if req.Spec.Ports, err = workload.ParsePorts(ports); err != nil {
			return command.Usagef(cmd, "%v", err)
		}
		if len(networks) > 0 {
			if req.Spec.Networks, err = network.ParseInterfaces(networks); err != nil {
				return command.Usagef(cmd, "%v", err)
			}
		}
		return cmp.Or(transfer.CheckImageFormat(cmd, format), cliflag.CheckReplicas(cmd, req.GetSpec().GetReplicas()))
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Meta.Name, req.Spec.Stopped = args[0], true
		if running.host != "" {
			made, err := importHost(ctx, sess, c, req, &running)
			if err != nil || made == nil {
				return err
			}
			return printMachine(sess, *f, made)
		}
		res, err := importFiles(ctx, sess, c, req, format, args[1:])
		if err != nil {
			return err
		}
		sess.Warn(res.GetWarnings())
		return printMachine(sess, *f, res.GetMachine())
	})
	command.GroupFlags(cmd, flagGroups)
	return cmd
}

type machineImport = transfer.ImportStream[argonv1.ImportMachineRequest, argonv1.ImportMachineResponse]

func importMachine(
	ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.Machine,
	disks []vmimport.Upload,
) (*argonv1.ImportMachineResponse, error) {
	bar := &transfer.PhaseBar{Sess: sess}
	defer bar.Finish()
	send := func(stream machineImport) error {
		if err := stream.Send(&argonv1.ImportMachineRequest{Part: &argonv1.ImportMachineRequest_Machine{Machine: req}}); err != nil {
			return err
		}
		for _, disk := range disks {
			if err := sendFile(stream, disk); err != nil {
				return err
			}
		}
		return nil
	}
	return transfer.Upload(ctx, "machine import", c.Machines.ImportMachine, send, func(res *argonv1.ImportMachineResponse) bool {
		if res.GetMachine() != nil {
			return true
		}
		bar.Show(res.GetPhase(), res.GetDoneBytes(), res.GetTotalBytes())
		return false
	})
}

func sendFile(stream machineImport, file vmimport.Upload) error {
	err := stream.Send(&argonv1.ImportMachineRequest{Part: &argonv1.ImportMachineRequest_File_{File: &argonv1.ImportMachineRequest_File{
		Format: string(file.Format), SizeBytes: uint64(file.Size), Name: file.Name, RootDir: file.RootDir,
	}}})
	if err != nil {
		return err
	}
	out := bufio.NewWriterSize(importWriter{stream}, transfer.ImportChunk)
	if err := file.Write(out); err != nil {
		return err
	}
	return out.Flush()
}

// importWriter is an io.Writer that sends a file's bytes as data messages on a machine import
// stream.
type importWriter struct{ stream machineImport }

func (w importWriter) Write(p []byte) (n int, err error) {
	for piece := range slices.Chunk(p, transfer.ImportChunk) {
		if err := w.stream.Send(&argonv1.ImportMachineRequest{Part: &argonv1.ImportMachineRequest_Data{Data: piece}}); err != nil {
			return n, err
		}
		n += len(piece)
	}
	return n, nil
}

func exportCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.ExportMachineRequest{}
	var force bool
	cmd := &cobra.Command{
		Use:   "export NAME FILE.qcow2|FILE.ova",
		Short: "Export a stopped machine's disks",
		Long: `Exports a stopped machine as one file: an OVA with all its disks, which other
products can import, or a qcow2 image of one disk. The file is written
atomically.`,
		Example: `  argon machine export web web.ova
  argon machine export db data.qcow2 --disk 2`,
		Args:              command.Takes("NAME", "FILE.qcow2|FILE.ova"),
		ValidArgsFunction: completion.ThenFiles(sess, completion.Names[*argonv1.Machine]),
	}
	cmd.Flags().Uint32Var(&req.Disk, "disk", 0, "export only the disk with this number, starting at 1")
	cmd.Flags().BoolVar(&force, "force", false, "overwrite the file")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		switch ext := strings.ToLower(filepath.Ext(args[1])); ext {
		case ".qcow2", ".ova":
			req.Format = ext[1:]
		default:
			return fmt.Errorf("machine export: %s: file name must end in .qcow2 or .ova", args[1])
		}
		if err := transfer.CheckOverwrite(args[1], force); err != nil {
			return fmt.Errorf("machine export: %w", err)
		}
		n, err := exportMachine(ctx, sess, c, req, args[1])
		if err != nil {
			return err
		}
		transfer.PrintWritten(sess, args[1], n)
		return nil
	})
	return cmd
}

func exportMachine(
	ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.ExportMachineRequest, path string,
) (uint64, error) {
	out, err := renameio.NewPendingFile(path, renameio.WithPermissions(0o600))
	if err != nil {
		return 0, fmt.Errorf("machine export: %w", err)
	}
	defer out.Cleanup()
	stream, err := c.Machines.ExportMachine(ctx, req)
	if err != nil {
		return 0, err
	}
	defer stream.Close()
	bar := &transfer.PhaseBar{Sess: sess}
	defer bar.Finish()
	var n, total uint64
	for stream.Receive() {
		m := stream.Msg()
		sess.Warn(m.GetWarnings())
		bar.Show(m.GetPhase(), m.GetDoneBytes(), m.GetTotalBytes())
		if len(m.GetData()) == 0 {
			continue
		}
		if _, err := out.Write(m.GetData()); err != nil {
			return 0, fmt.Errorf("machine export: %w", err)
		}
		n, total = n+uint64(len(m.GetData())), m.GetTotalBytes()
	}
	if err := stream.Err(); err != nil {
		return 0, err
	}
	if n == 0 || n != total {
		return 0, fmt.Errorf("machine export: received %d of %d bytes: try again", n, total)
	}
	if err := out.CloseAtomicallyReplace(); err != nil {
		return 0, fmt.Errorf("machine export: %w", err)
	}
	return n, nil
}
