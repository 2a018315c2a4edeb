package transfer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/image/vmimport"
)

// DiskFormatsHelp describes the files that the import commands accept.
const DiskFormatsHelp = `A disk is qcow2, raw, vmdk, vdi, vhdx, an OVA or a snapshot stream, optionally
compressed with gzip, xz, zstd or bzip2. A local file can also be a VHD, an XVA,
a Proxmox VE backup, an Incus export, or a libvirt XML, xl or OVF file. List
backing files, parents and extents too, because no other file is read.`

// NameAndFiles requires a name and at least one file. file is the placeholder in messages.
func NameAndFiles(file string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		return command.Takes("NAME", file)(cmd, args[:min(len(args), 2)])
	}
}

// IsStream reports whether a path is neither a block device nor a regular file with a known size.
func IsStream(path string) bool {
	about, err := os.Stat(path)
	return path == "-" || err != nil || about.Mode().Type()&^os.ModeDevice != 0 || about.Mode().IsRegular() && about.Size() == 0
}

// OpenMachine reads another product's machine or disks from local files.
func OpenMachine(ctx context.Context, sess *session.Session, c *client.Client, paths []string) (*vmimport.Machine, error) {
	return vmimport.Open(ctx, paths, cmp.Or(os.Getenv("TMPDIR"), "/var/tmp"),
		func(step string) { fmt.Fprintln(sess.Err, step) }, remoteConverter(ctx, c))
}

// remoteConverter returns a converter that asks a server to convert another product's VM
// definition.
func remoteConverter(ctx context.Context, c *client.Client) vmimport.Converter {
	return func(req *argonv1.ConvertMachineDefinitionRequest) (*argonv1.ConvertMachineDefinitionResponse, error) {
		res, err := c.Machines.ConvertMachineDefinition(ctx, req)
		if client.DetailOf(err).GetReason() == argonv1.ErrorReason_ERROR_REASON_INVALID {
			// Convert the API error to a plain error. The caller wraps the error with the file
			// name. For an API error, the CLI would print only the server's message and omit that
			// file name.
			return nil, errors.New(command.DescribeError(err))
		}
		return res, err
	}
}

// Disk selects one disk in any set of files that a machine import accepts.
type Disk struct {
	Paths []string
	// Number counts from 1. If it is 0, the files must hold exactly one disk.
	Number uint
	// Format and SHA256 describe the first file, if they are known. Open updates them to describe
	// the data to upload.
	Format, SHA256 string
}

// AddFlag adds the --disk flag.
func (d *Disk) AddFlag(cmd *cobra.Command) {
	cmd.Flags().UintVar(&d.Number, "disk", 0, "import the disk with this `NUMBER` from a machine's backup or definition, starting at 1")
}

// Open returns the disk in a format that a server can read.
func (d *Disk) Open(ctx context.Context, sess *session.Session, c *client.Client) (*source, error) {
	if len(d.Paths) == 1 && d.Number <= 1 && (d.Format != "" || IsStream(d.Paths[0])) {
		return OpenSource(sess, d.Paths[0])
	}
	if d.Format != "" {
		return nil, errors.New("--format applies only to a single file with one disk")
	}
	if i := slices.IndexFunc(d.Paths, IsStream); i >= 0 {
		return nil, fmt.Errorf("%s is missing, empty or not a regular file", fetch.Redact(d.Paths[i]))
	}
	if err := d.verify(); err != nil {
		return nil, err
	}
	m, err := OpenMachine(ctx, sess, c, d.Paths)
	if err != nil {
		return nil, err
	}
	if n := uint(len(m.Uploads)); d.Number > n || d.Number == 0 && n != 1 {
		m.Close()
		return nil, fmt.Errorf("found %s: select one with --disk, or use `argon machine import`", english.Plural(int(n), "disk", ""))
	}
	upload := m.Uploads[max(d.Number, 1)-1]
	d.Format, d.SHA256 = string(upload.Format), ""
	return &source{ReadCloser: readUpload(m, upload), Name: filepath.Base(d.Paths[0]), Size: uint64(upload.Size)}, nil
}

// verify checks the first file's checksum, because the server may receive converted data.
func (d *Disk) verify() error {
	if d.SHA256 == "" {
		return nil
	}
	got, err := FileSHA256(d.Paths[0])
	if err == nil && !strings.EqualFold(got, d.SHA256) {
		err = fmt.Errorf("image %w: SHA-256 is %s, expected %s", image.ErrChecksum, got, strings.ToLower(d.SHA256))
	}
	return err
}

// FileSHA256 returns the SHA-256 of a file, in hex.
func FileSHA256(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	sum := sha256.New()
	_, err = io.Copy(sum, f)
	return hex.EncodeToString(sum.Sum(nil)), err
}

// uploadReader reads one disk of a machine, and owns the machine's scratch files.
type uploadReader struct {
	*io.PipeReader
	machine *vmimport.Machine
	writing sync.WaitGroup
}

func readUpload(m *vmimport.Machine, upload vmimport.Upload) *uploadReader {
	r, w := io.Pipe()
	u := &uploadReader{PipeReader: r, machine: m}
	u.writing.Go(func() { w.CloseWithError(upload.Write(w)) })
	return u
}

// Close implements io.Closer.
func (u *uploadReader) Close() error {
	err := u.PipeReader.Close()
	u.writing.Wait()
	u.machine.Close()
	return err
}
