package backup

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/backup/browse"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

type (
	backupFile  = *argonv1.BackupFile
	fileListing = *argonv1.ListBackupFilesResponse
	filePart    = *argonv1.ExtractBackupFileResponse
)

var fileColumns = []output.Column[backupFile]{
	output.Text("size", func(f backupFile) string {
		if f.GetDirectory() {
			return ""
		}
		return output.Bytes(f.GetSizeBytes())
	}),
	output.Text("modified", func(f backupFile) string { return output.Time(f.GetModified()) }),
	output.Text("name", func(f backupFile) string {
		if f.GetDirectory() {
			return f.GetName() + "/"
		}
		return f.GetName()
	}),
}

func addFileSystem(cmd *cobra.Command, to *string) {
	cmd.Flags().StringVar(to, "file-system", "", "read the file system `NAME` (default: the only file system that has the path)")
}

// explainAmbiguity names the flag that resolves a browse.ErrAmbiguous, which may come from a server.
func explainAmbiguity(err error) error {
	if err != nil && strings.Contains(err.Error(), browse.ErrAmbiguous.Error()) {
		return errors.New(command.DescribeError(err) + " with --file-system")
	}
	return err
}

func filesCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "files BACKUP [PATH]", Short: "List the files in a backup",
		Long: `Lists a directory. Without PATH, the command lists the root directory, or the
file systems if the backup has several.

` + backupHelp,
		Example: "  argon backup files machine/web /etc\n  argon backup files machine/web --file-system lvm/vg-home",
		Args:    command.TakesOptional("BACKUP", "PATH"), ValidArgsFunction: completion.Args(sess, backupNames),
	}
	f, req := cliflag.AddFormat(cmd), &argonv1.ListBackupFilesRequest{}
	addTarget(sess, cmd, &req.Target, allTargets)
	addFileSystem(cmd, &req.FileSystem)
	run := func(args []string, list func() (fileListing, error)) error {
		req.Name, req.Path = args[0], optional(args[1:])
		res, err := list()
		if res.GetFileSystem() == "" && len(res.GetFileSystems()) == 1 {
			req.Path = "/"
			res, err = list()
		}
		if err != nil {
			return explainAmbiguity(err)
		}
		return printFiles(sess, *f, res)
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return run(args, func() (fileListing, error) { return c.Backups.ListBackupFiles(ctx, req) })
	})
	addOffline(sess, cmd, func(ctx context.Context, r *repository, args []string) error {
		b, err := r.find(ctx, args[0])
		if err != nil {
			return err
		}
		return run(args, func() (fileListing, error) { return browse.List(ctx, r.Repository, b, req) })
	})
	return cmd
}

func printFiles(sess *session.Session, f output.Format, res fileListing) error {
	warn(sess, res.GetWarnings())
	switch {
	case f != output.Table:
		return output.PrintData(sess.Out, f, res)
	case res.GetFileSystem() != "":
		return output.PrintList(sess.Out, f, res.GetFiles(), fileColumns)
	}
	column := output.Text("file system", func(name string) string { return name })
	return output.WriteTable(output.NewSheet(sess.Out), res.GetFileSystems(), []output.Column[string]{column})
}

func extractCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "extract BACKUP PATH [FILE]", Short: "Extract a file or a directory from a backup",
		Long: `Writes a file, or a directory as a tar archive, to FILE or to standard output.
FILE is created only if the extraction succeeds.

` + backupHelp,
		Example: "  argon backup extract machine/web /etc/fstab\n  argon backup extract share/home /alice alice.tar",
		Args:    command.TakesOptional("BACKUP", "PATH", "FILE"), ValidArgsFunction: completion.Args(sess, backupNames),
	}
	req, force := &argonv1.ExtractBackupFileRequest{}, addForce(cmd)
	addTarget(sess, cmd, &req.Target, allTargets)
	addFileSystem(cmd, &req.FileSystem)
	run := func(args []string, extract extractFunc) error {
		req.Name, req.Path = args[0], args[1]
		if len(args) == 3 && args[2] != "-" {
			return writeFile(sess, args[2], *force, func(f *os.File) error { return extract.to(sess, f) })
		}
		if *force {
			return command.Usagef(cmd, "--force requires FILE")
		}
		return extract.to(sess, output.Raw(sess.Out))
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return run(args, func(receive func(filePart) error) error { return streamFile(ctx, c, req, receive) })
	})
	addOffline(sess, cmd, func(ctx context.Context, r *repository, args []string) error {
		b, err := r.find(ctx, args[0])
		if err != nil {
			return err
		}
		return run(args, func(receive func(filePart) error) error { return browse.Extract(ctx, r.Repository, b, req, receive) })
	})
	return cmd
}

func streamFile(ctx context.Context, c *client.Client, req *argonv1.ExtractBackupFileRequest, receive func(filePart) error) error {
	stream, err := c.Backups.ExtractBackupFile(ctx, req)
	if err != nil {
		return err
	}
	defer stream.Close()
	for err == nil && stream.Receive() {
		err = receive(stream.Msg())
	}
	return cmp.Or(err, stream.Err())
}

// extractFunc passes the parts of a file to receive.
type extractFunc func(receive func(filePart) error) error

// to writes the file to w. On a terminal, it escapes control characters.
func (extract extractFunc) to(sess *session.Session, w io.Writer) error {
	terminal, bar := output.IsTerminal(w), newBar(sess)
	defer bar.Finish()
	if terminal {
		w = output.Escaper{W: w}
	}
	var file backupFile
	var done int64
	return explainAmbiguity(extract(func(part filePart) error {
		warn(sess, part.GetWarnings())
		if file = cmp.Or(file, part.GetFile()); terminal && file.GetDirectory() {
			return errors.New("a directory is extracted as a tar archive: specify FILE, or redirect the output")
		}
		n, err := w.Write(part.GetData())
		if done += int64(n); !terminal {
			bar.show("extracting", done, int64(file.GetSizeBytes()))
		}
		return err
	}))
}
