package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/snapshot"
	"github.com/argon-cluster/argon/internal/cli/transfer"
)

// This file implements `argon volume export` and `import`.

// exportFormats lists the formats that `argon volume export` can write.
var exportFormats = []string{"raw", "qcow2", "stream"}

func exportCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.ExportVolumeRequest{}
	var force bool
	cmd := &cobra.Command{
		Use:   "export NAME[/SNAPSHOT] FILE|-",
		Short: "Export a volume or snapshot to a file",
		Long: `Exports a volume or one of its snapshots to a local file ("-" is standard
output). Without a snapshot, it exports the volume's current contents, even if
the volume is in use. The stream format is checksummed and contains everything
that another cluster needs. With --since, the stream is incremental and contains
only the changes since an earlier snapshot.`,
		Example: `  argon volume export db db.qcow2
  argon volume export db/monday monday.stream
  argon volume export db/tuesday tuesday.stream --since monday
  argon volume export db/monday - --format stream | ssh other argon volume import db -`,
		Args:              command.Takes("NAME[/SNAPSHOT]", "FILE|-"),
		ValidArgsFunction: completion.ThenFiles(sess, volumesAndSnapshots),
	}
	cmd.Flags().Var((*exportFormat)(&req.Format), "format",
		"output format: raw, qcow2 or stream (default: from the file extension, otherwise raw)")
	completion.Words(cmd, "format", exportFormats...)
	cmd.Flags().StringVar(&req.Since, "since", "", "export an incremental stream of the changes since this `SNAPSHOT`")
	cmd.Flags().BoolVar(&force, "force", false, "overwrite an existing file")
	_ = cmd.RegisterFlagCompletionFunc("since",
		func(cmd *cobra.Command, args []string, typed string) ([]cobra.Completion, cobra.ShellCompDirective) {
			if len(args) == 0 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			volume, _, _ := strings.Cut(args[0], "/")
			return snapshot.Complete(sess, &snapshot.MachineFlag{})(cmd, []string{volume}, typed)
		})
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		var ok bool
		if req.Volume, req.Snapshot, ok = snapshot.SplitPath(args[0]); !ok {
			req.Volume, req.Snapshot = args[0], ""
			if strings.Contains(args[0], "/") {
				return command.Usagef(cmd, "%q is not NAME or NAME/SNAPSHOT", args[0])
			}
		}
		req.Format = cmp.Or(req.GetFormat(), formatOfFile(args[1], req.GetSince() != ""))
		if req.GetSince() != "" && req.GetFormat() != "stream" {
			return command.Usagef(cmd, "--since requires the stream format, but --format is %s", req.GetFormat())
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		out, err := openExport(sess, args[1], force)
		if err != nil {
			return err
		}
		err = exportVolume(ctx, sess, c, req, out)
		if err = errors.Join(err, out.finish(err == nil)); err == nil && out.name != "" {
			transfer.PrintWritten(sess, out.name, uint64(out.size))
		}
		return err
	})
	return cmd
}

// exportFormat is a flag value that is restricted to exportFormats.
type exportFormat string

func (f *exportFormat) String() string { return string(*f) }

func (f *exportFormat) Type() string { return "FORMAT" }

func (f *exportFormat) Set(s string) error {
	if !slices.Contains(exportFormats, s) {
		return fmt.Errorf("%q is not one of %s", s, strings.Join(exportFormats, ", "))
	}
	*f = exportFormat(s)
	return nil
}

// formatOfFile guesses the export format from a file name.
func formatOfFile(name string, since bool) string {
	switch ext := filepath.Ext(name); {
	case since || ext == ".stream":
		return "stream"
	case ext == ".qcow2":
		return "qcow2"
	}
	return "raw"
}

// exportFile is the destination of an export. A regular file gets its final name only once it is
// complete.
type exportFile struct {
	io.Writer
	file *os.File // file is nil for standard output.
	name string   // name is the final name.
	// sparse is set if the destination supports holes.
	sparse bool
	size   int64
}

func openExport(sess *session.Session, name string, force bool) (*exportFile, error) {
	if name == "-" {
		if output.IsTerminal(sess.Out) {
			return nil, errors.New("volume export: standard output is a terminal: specify a file, or redirect the output")
		}
		return &exportFile{Writer: output.Raw(sess.Out)}, nil
	}
	if info, err := os.Stat(name); err == nil && !info.Mode().IsRegular() {
		f, err := os.OpenFile(name, os.O_WRONLY, 0) // The destination is a device or a pipe.
		if err != nil {
			return nil, fmt.Errorf("volume export: %w", err)
		}
		return &exportFile{Writer: f, file: f}, nil
	}
	part := name + ".part"
	if err := cmp.Or(transfer.CheckOverwrite(name, force), transfer.CheckOverwrite(part, force)); err != nil {
		return nil, fmt.Errorf("volume export: %w", err)
	}
	if force {
		_ = os.Remove(part) // The next call reports a file that remains.
	}
	f, err := os.OpenFile(part, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600) // O_EXCL follows no symbolic link.
	if err != nil {
		return nil, fmt.Errorf("volume export: %w", err)
	}
	return &exportFile{Writer: f, file: f, name: name, sparse: true}, nil
}

// zeros writes n zero bytes, as a hole if possible.
func (e *exportFile) zeros(n int64) error {
	if e.sparse {
		e.size += n
		_, err := e.file.Seek(n, io.SeekCurrent)
		return err
	}
	buf := make([]byte, min(n, 1<<20))
	for n > 0 {
		part := buf[:min(n, int64(len(buf)))]
		if _, err := e.Write(part); err != nil {
			return err
		}
		n -= int64(len(part))
	}
	return nil
}

func (e *exportFile) data(p []byte) error {
	e.size += int64(len(p))
	_, err := e.Write(p)
	return err
}

// finish renames a complete file to its final name, or deletes an incomplete one.
func (e *exportFile) finish(complete bool) error {
	switch {
	case e.file == nil:
		return nil
	case e.name == "":
		return e.file.Close()
	case !complete:
		return errors.Join(e.file.Close(), os.Remove(e.file.Name()))
	}
	err := errors.Join(e.file.Truncate(e.size), e.file.Sync(), e.file.Close())
	if err == nil {
		err = os.Rename(e.file.Name(), e.name)
	}
	if err != nil {
		return fmt.Errorf("volume export: %w", err)
	}
	return nil
}

func exportVolume(ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.ExportVolumeRequest, out *exportFile) error {
	stream, err := c.Volumes.ExportVolume(ctx, req)
	if err != nil {
		return err
	}
	defer stream.Close()
	bar := &transfer.PhaseBar{Sess: sess}
	defer bar.Finish()
	var total, done uint64
	for stream.Receive() {
		switch m := stream.Msg(); {
		case m.GetHeader() != nil:
			total = m.GetHeader().GetSizeBytes()
		case m.GetProgress() != nil:
			bar.Show(m.GetProgress().GetPhase(), m.GetProgress().GetDoneBytes(), m.GetProgress().GetTotalBytes())
		case m.GetZeros() > 0:
			done += m.GetZeros()
			err = out.zeros(int64(m.GetZeros()))
		default:
			done += uint64(len(m.GetData()))
			err = out.data(m.GetData())
		}
		if err != nil {
			return fmt.Errorf("volume export: write output: %w", err)
		}
		if req.GetFormat() == "raw" {
			bar.Show("exporting", done, total)
		}
	}
	return stream.Err()
}

func importCommand(sess *session.Session) *cobra.Command {
	header := &argonv1.ImportVolumeRequest_Header{}
	cmd := &cobra.Command{
		Use:   "import NAME FILE...|-",
		Short: "Import a volume from a file, or apply an incremental stream",
		Long: `Creates a volume from a local disk image or from a stream that volume export
wrote ("-" is standard input). An incremental stream is applied to the volume
whose newest snapshot is the stream's base. The whole file is received and
verified first, so a damaged file changes nothing.

` + transfer.DiskFormatsHelp,
		Example: `  argon volume import db ./db.qcow2
  argon volume import db monday.stream
  argon volume import db tuesday.stream   # the changes since monday`,
		Args:              transfer.NameAndFiles("FILE|-"),
		ValidArgsFunction: completion.ThenFiles(sess, completion.Names[*argonv1.Volume]),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringVar(&header.Format, "format", "", "input format: stream, raw, qcow2 or another image format (default: autodetected)")
	cmd.Flags().Uint32Var(&header.Replicas, "replicas", 0, "number of replicas of a new volume in the mirror: 1, 2 or 3 (default 2)")
	completion.Words(cmd, "format", transfer.ImageFormats...)
	var disk transfer.Disk
	disk.AddFlag(cmd)
	cliflag.AddStorage(cmd, &header.Storage)
	cmd.PreRunE = cliflag.CheckChangedReplicas(&header.Replicas)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		header.Name, disk.Paths, disk.Format = args[0], args[1:], header.GetFormat()
		data, err := disk.Open(ctx, sess, c)
		if err != nil {
			return fmt.Errorf("volume import: %w", err)
		}
		defer data.Close()
		header.SizeBytes, header.Format = data.Size, disk.Format
		bar := &transfer.PhaseBar{Sess: sess}
		res, err := importVolume(ctx, c, header, data, bar.Show)
		bar.Finish()
		if err != nil {
			return err
		}
		sess.Warn(res.GetWarnings())
		return printVolume(sess, *f, res.GetVolume())
	})
	return cmd
}

// importVolume uploads the data and shows the server's progress.
func importVolume(
	ctx context.Context, c *client.Client, header *argonv1.ImportVolumeRequest_Header, data io.Reader,
	show transfer.ShowPhase,
) (*argonv1.ImportVolumeResponse, error) {
	send := func(stream transfer.ImportStream[argonv1.ImportVolumeRequest, argonv1.ImportVolumeResponse]) error {
		if err := stream.Send(&argonv1.ImportVolumeRequest{Part: &argonv1.ImportVolumeRequest_Header_{Header: header}}); err != nil {
			return err
		}
		return transfer.SendData(data, func(piece []byte) error {
			return stream.Send(&argonv1.ImportVolumeRequest{Part: &argonv1.ImportVolumeRequest_Data{Data: piece}})
		})
	}
	return transfer.Upload(ctx, "volume import", c.Volumes.ImportVolume, send, func(res *argonv1.ImportVolumeResponse) bool {
		if res.GetVolume() != nil {
			return true
		}
		p := res.GetProgress()
		show(p.GetPhase(), p.GetDoneBytes(), p.GetTotalBytes())
		return false
	})
}

// volumesAndSnapshots returns the completions of the forms NAME and NAME/SNAPSHOT.
func volumesAndSnapshots(ctx context.Context, c *client.Client) ([]string, error) {
	volumes, err := completion.Names[*argonv1.Volume](ctx, c)
	if err != nil {
		return nil, err
	}
	paths, err := completion.SnapshotPaths(ctx, c)
	return append(volumes, paths...), err
}
