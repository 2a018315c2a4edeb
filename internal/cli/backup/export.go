package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/google/renameio/v2"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/browse"
	"github.com/argon-cluster/argon/internal/backup/export"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/transfer"
)

func exportCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "export BACKUP FILE", Short: "Export a disk image from a backup, without a cluster",
		Long: `Writes a volume to a sparse raw or qcow2 image. A share in CephFS is written as
a tar archive. The command requires --repository and --key-file. FILE is created
only if the export succeeds.

` + backupHelp,
		Example: "  argon backup export machine/web web.qcow2 --repository /mnt/nas/argon\n      --key-file nas.key",
		Args:    command.Takes("BACKUP", "FILE"),
	}
	var o export.Options
	f, force := cmd.Flags(), addForce(cmd)
	volume := f.String("volume", "", "export the volume `NAME` (default: the only disk)")
	format := f.String("format", "", "image `FORMAT`: raw or qcow2 (default: qcow2 if FILE ends in .qcow2, otherwise raw)")
	f.BoolVar(&o.AllowDamage, "allow-damage", false, "export missing or damaged chunks as zeros, and list their ranges")
	completion.Words(cmd, "format", "raw", "qcow2")
	addOffline(sess, cmd, func(ctx context.Context, r *repository, args []string) error {
		o.QCOW2 = *format == "qcow2" || *format == "" && filepath.Ext(args[1]) == ".qcow2"
		if !o.QCOW2 && cmp.Or(*format, "raw") != "raw" {
			return command.Usagef(cmd, "invalid --format %q (want raw or qcow2)", *format)
		}
		b, err := r.find(ctx, args[0])
		if err != nil {
			return err
		}
		i, err := selectItem(b, *volume)
		if err != nil {
			return err
		}
		return writeFile(sess, args[1], *force, func(to *os.File) error { return r.export(ctx, to, i, o) })
	})
	return cmd
}

// selectItem returns the named volume or, if name is empty, the only disk.
func selectItem(b *argonv1.Backup, name string) (item, error) {
	var matches []item
	var names []string
	for _, i := range b.GetItems() {
		if i.GetType() != record.ItemVolume && i.GetType() != record.ItemFiles {
			continue
		}
		if names = append(names, i.GetName()); i.GetName() == name || name == "" && browse.HoldsFiles(i) {
			matches = append(matches, i)
		}
	}
	switch {
	case len(names) == 0:
		return nil, fmt.Errorf("backup %s has no volumes", b.GetId())
	case len(matches) != 1:
		return nil, fmt.Errorf("select one of the volumes in backup %s with --volume: %s", b.GetId(), strings.Join(names, ", "))
	}
	return matches[0], nil
}

func (r *repository) export(ctx context.Context, to *os.File, i item, o export.Options) error {
	if o.QCOW2 && i.GetType() == record.ItemFiles {
		return fmt.Errorf("%s is a tar archive, so it cannot be exported as qcow2", i.GetName())
	}
	blob, err := r.OpenBlob(ctx, i.GetBlob())
	if err != nil {
		return err
	}
	bar, size := newBar(r.sess), i.GetBlob().GetDataBytes()
	o.Progress = func(done int64) { bar.show("exporting", done, int64(size)) }
	damaged, err := export.Write(ctx, to, blob, o)
	switch bar.Finish(); {
	case errors.Is(err, syscall.ENOSPC):
		return fmt.Errorf("not enough free space in %s: the image needs up to %s", filepath.Dir(to.Name()), output.Bytes(size))
	case errors.Is(err, repo.ErrDamaged):
		return command.WithAdvice(fmt.Errorf("export %s: %w", i.GetName(), err), "--allow-damage exports the intact data")
	case err != nil:
		return fmt.Errorf("export %s: %w", i.GetName(), err)
	case len(damaged) > 0:
		warn(r.sess, []string{"damaged data was exported as zeros: " + repo.FormatRanges(damaged, len(damaged))})
	}
	return nil
}

func addForce(cmd *cobra.Command) *bool {
	return cmd.Flags().Bool("force", false, "overwrite the file if it exists")
}

// writeFile atomically creates a file that only its owner can read.
func writeFile(sess *session.Session, path string, force bool, write func(*os.File) error) error {
	if info, err := os.Lstat(path); path == "" || path == "-" || err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%q is not a regular file", path)
	}
	if err := transfer.CheckOverwrite(path, force); err != nil {
		return err
	}
	f, err := renameio.NewPendingFile(path, renameio.WithPermissions(0o600), renameio.WithTempDir(filepath.Dir(path)))
	if err != nil {
		return fmt.Errorf("create %s: %w", path, err)
	}
	defer f.Cleanup()
	if err := write(f.File); err != nil {
		return err
	}
	info, err := f.Stat()
	// The file may have appeared during a long transfer.
	if err := cmp.Or(err, f.Sync(), transfer.CheckOverwrite(path, force)); err != nil {
		return err
	}
	if err := f.CloseAtomicallyReplace(); err != nil {
		return err
	}
	transfer.PrintWritten(sess, path, uint64(info.Size()))
	return nil
}
