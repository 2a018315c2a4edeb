package image

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
	"github.com/argon-cluster/argon/internal/cli/watch"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

// NewCommand returns the "argon image" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("image", "Manage disk and container images",
		`  argon image import debian ./debian-12.qcow2
  argon image ls`,
		importCommand(sess), pullCommand(sess), listCommand(sess), showCommand(sess), setCommand(sess),
		removeCommand(sess), pruneCommand(sess))
}

func importCommand(sess *session.Session) *cobra.Command {
	header := &argonv1.ImportImageRequest_Header{}
	cmd := &cobra.Command{
		Use:   "import NAME FILE...|URL|-",
		Short: "Import an image from a file, a URL or standard input",
		Long: `Imports a disk image, or a container image from a "docker save" archive, an OCI
archive or oci://REFERENCE. Apps can then use the archive's tags without a
registry. The source is a local file ("-" is standard input) or a URL, which the
server downloads. The URL must be https, or http if --sha256 is given. An OVA's
memory size and vCPU count become the defaults for new machines.

` + transfer.DiskFormatsHelp,
		Example: `  argon image import debian ./debian-12.qcow2
  argon image import debian https://example.org/debian-12.qcow2 --sha256 9f86d0...
  argon image import appliance ./appliance.ova
  docker save web:1.0 | argon image import web -
  ssh old cat /dev/sda | argon image import old - --format raw`,
		Args:              transfer.NameAndFiles("FILE|URL|-"),
		ValidArgsFunction: completion.ThenFiles(sess, nil),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringVar(&header.Format, "format", "",
		"image format: "+strings.Join(transfer.ImageFormats, ", ")+
			", app for a container image, or kernel or initrd for direct kernel boot (default: autodetected)")
	completion.Words(cmd, "format", slices.Concat(transfer.ImageFormats, otherFormats)...)
	cmd.Flags().Var((*cliflag.Architecture)(&header.Architecture), "arch",
		"CPU architecture of the image, such as aarch64 (default: detected where possible)")
	completion.Words(cmd, "arch", cliflag.Architectures()...)
	cmd.Flags().StringVar(&header.Sha256, "sha256", "", "expected SHA-256 checksum of the file; the import fails on a mismatch")
	var disk transfer.Disk
	disk.AddFlag(cmd)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if slices.Contains(otherFormats, header.Format) {
			return nil
		}
		return transfer.CheckImageFormat(cmd, header.Format)
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		header.Name, disk.Paths = args[0], args[1:]
		data, err := openAny(ctx, sess, c, disk, header)
		if err != nil {
			return fmt.Errorf("image import: %w", err)
		}
		defer data.Close()
		bar := &transfer.PhaseBar{Sess: sess}
		image, err := Import(ctx, c, header, data, bar.Show)
		bar.Finish()
		if err != nil {
			return err
		}
		sess.Warn(image.GetStatus().GetConfig().GetWarnings())
		return output.PrintOne(sess.Out, *f, image, imageColumns(sess))
	})
	return cmd
}

// otherFormats are the formats of images that are not disks.
var otherFormats = []string{string(image.App), string(image.RootDisk), string(image.Kernel), string(image.Initrd)}

// openAny is like Open, but also accepts registry references and disks that need converting.
func openAny(
	ctx context.Context, sess *session.Session, c *client.Client, disk transfer.Disk,
	header *argonv1.ImportImageRequest_Header,
) (io.ReadCloser, error) {
	switch source := disk.Paths[0]; {
	case len(disk.Paths) > 1 || disk.Number > 0:
	case strings.HasPrefix(source, image.RegistryScheme):
		header.Url, header.Format = source, cmp.Or(header.GetFormat(), string(image.App))
		return http.NoBody, nil
	case fetch.IsRemote(source):
		return Open(sess, source, header)
	}
	disk.Format, disk.SHA256 = header.GetFormat(), header.GetSha256()
	data, err := disk.Open(ctx, sess, c)
	if err != nil {
		return nil, err
	}
	header.Source, header.SizeBytes, header.Format, header.Sha256 = data.Name, data.Size, disk.Format, disk.SHA256
	return data, nil
}

// Open opens the source of a disk image and fills in the header's source fields. For a URL the
// reader is empty, because the server downloads the image.
func Open(sess *session.Session, path string, header *argonv1.ImportImageRequest_Header) (io.ReadCloser, error) {
	if fetch.IsRemote(path) {
		if err := fetch.CheckURL(path, header.GetSha256()); err != nil {
			return nil, err
		}
		header.Url, header.Source = path, fetch.Redact(path)
		return io.NopCloser(strings.NewReader("")), nil
	}
	data, err := transfer.OpenSource(sess, path)
	if err != nil {
		return nil, err
	}
	header.Source, header.SizeBytes = data.Name, data.Size
	return data, nil
}

// Import uploads an image and passes the server's progress reports to the "show" callback.
func Import(
	ctx context.Context, c *client.Client, header *argonv1.ImportImageRequest_Header, data io.Reader,
	show transfer.ShowPhase,
) (*argonv1.Image, error) {
	send := func(stream transfer.ImportStream[argonv1.ImportImageRequest, argonv1.ImportImageResponse]) error {
		if err := stream.Send(&argonv1.ImportImageRequest{Part: &argonv1.ImportImageRequest_Header_{Header: header}}); err != nil {
			return err
		}
		return transfer.SendData(data, func(piece []byte) error {
			return stream.Send(&argonv1.ImportImageRequest{Part: &argonv1.ImportImageRequest_Data{Data: piece}})
		})
	}
	res, err := transfer.Upload(ctx, "image import", c.Images.ImportImage, send, func(res *argonv1.ImportImageResponse) bool {
		if res.GetImage() != nil {
			return true
		}
		show(res.GetPhase(), res.GetDoneBytes(), res.GetTotalBytes())
		return false
	})
	return res.GetImage(), err
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Short:   "List images",
		Example: "  argon image ls\n  argon image ls --prefix debian-",
	}
	cliflag.AddServerFilter(sess, cmd, new(string), "list only images that `SERVER` has or is fetching")
	return crud.Commands[*argonv1.Image]{
		Session: sess, Columns: imageColumns(sess),
		Filters: map[string]string{"on": "status.servers"},
	}.List(cmd)
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show an image, its configuration and the servers that store it",
		Example:           "  argon image show debian",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Image]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Get[*argonv1.Image](ctx, c, args[0])
		if err != nil {
			return err
		}
		servers, err := query.ServersByID(ctx, c)
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res, imageColumns(sess),
			append(imageDetails(servers), configDetails(res)...))
	})
	return cmd
}

// imageDetails returns the extra columns that are shown for a single image.
func imageDetails(servers map[string]string) []output.Column[*argonv1.Image] {
	type image = *argonv1.Image
	return []output.Column[image]{
		{Name: "on servers", Value: func(i image) output.Cell {
			var on []string
			for _, c := range i.GetStatus().GetCopies() {
				name := cmp.Or(servers[c.GetServerId()], c.GetServerId())
				if !c.GetReady() {
					name += " (copying)"
				}
				on = append(on, name)
			}
			return output.Plain(strings.Join(on, ", "))
		}},
		output.Text("architecture", func(i image) string {
			return cmp.Or(record.FormatArchitectures(i.GetStatus().GetArchitectures()), "unknown")
		}),
		output.Text("machine", func(i image) string { return formatHints(i.GetStatus().GetHints()) }),
		output.Text("disk sha256", func(i image) string { return i.GetStatus().GetSha256() }),
		output.Text("created", func(i image) string { return output.Time(i.GetMeta().GetCreated()) }),
		output.Text("id", func(i image) string { return i.GetMeta().GetId() }),
	}
}

// formatHints formats the defaults for machines that are created from an image.
func formatHints(h *argonv1.MachineHints) string {
	var words []string
	if n := h.GetCpus(); n > 0 {
		words = append(words, english.Plural(int(n), "cpu", ""))
	}
	if n := h.GetMemoryBytes(); n > 0 {
		words = append(words, output.Bytes(n)+" of memory")
	}
	if h.GetFirmware() != argonv1.Firmware_FIRMWARE_UNSPECIFIED {
		words = append(words, record.FormatEnum(h.GetFirmware()))
	}
	if n := h.GetNetworks(); n > 1 {
		words = append(words, fmt.Sprintf("%d networks", n))
	}
	return strings.Join(words, ", ")
}

func imageColumns(sess *session.Session) []output.Column[*argonv1.Image] {
	type image = *argonv1.Image
	return []output.Column[image]{
		output.Text("name", func(i image) string { return i.GetMeta().GetName() }),
		output.Text("size", func(i image) string { return output.Bytes(i.GetStatus().GetSizeBytes()) }),
		output.Text("format", func(i image) string { return i.GetStatus().GetSourceFormat() }),
		{Name: "replicas", Value: func(i image) output.Cell {
			ready := 0
			for _, c := range i.GetStatus().GetCopies() {
				if c.GetReady() {
					ready++
				}
			}
			return output.Number(ready)
		}},
		output.Text("sha256", func(i image) string {
			return i.GetStatus().GetSha256()[:min(len(i.GetStatus().GetSha256()), 12)]
		}),
		output.Text("tags", func(i image) string { return strings.Join(i.GetStatus().GetTags(), ",") }),
		output.Text("source", func(i image) string { return i.GetStatus().GetSource() }),
		output.Text("age", func(i image) string { return output.Age(sess.Now(), i.GetMeta().GetCreated()) }),
	}
}

func removeCommand(sess *session.Session) *cobra.Command {
	var flatten, noWait bool
	cmd := &cobra.Command{
		Use:   "rm NAME...",
		Short: "Remove images",
		Long: `Removes images. An image cannot be removed while volumes are based on it, unless
--flatten first copies the data that they need. Flattening continues in the
background if this command is interrupted.`,
		Example:           "  argon image rm debian\n  argon image rm debian --flatten",
		Args:              command.TakesSome("NAME"),
		ValidArgsFunction: completion.Each(sess, completion.Names[*argonv1.Image]),
	}
	cmd.Flags().BoolVar(&flatten, "flatten", false, "first make the volumes that were cloned from the image independent of it")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "do not wait for volumes to be flattened")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		for _, name := range args {
			err := watch.RemoveBase(ctx, sess, c, "image "+name, noWait, func() ([]string, error) {
				res, err := c.Resources.DeleteResource(ctx, &argonv1.DeleteResourceRequest{Kind: "image", Name: name, Flatten: flatten})
				return res.GetWaitsFor(), err
			}, func() (bool, error) {
				_, err := client.Get[*argonv1.Image](ctx, c, name)
				return watch.IsNotFound(err)
			})
			if err != nil {
				return err
			}
		}
		return nil
	})
	return cmd
}
