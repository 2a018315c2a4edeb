// Package browse lists and extracts the files in a backup. The host's kernel never parses a guest's
// file system: package fsreader reads ext4, XFS and tar archives, and GRUB's drivers, in a sandbox,
// read partition tables, LVM and the other file systems.
//
// In names that this package returns, control characters and invalid UTF-8 are escaped as \xNN. Paths
// may use the same escapes. Archives have the original names.
package browse

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/fsreader"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/image/grubfs"
)

const (
	// maxListed limits the entries in a listing.
	maxListed   = 10_000
	maxWarnings = 20
	// messageSize is the maximum amount of data in one response, in bytes.
	messageSize = 256 << 10
)

// browser holds the state of one request. Its file systems work until the request's context is done.
type browser struct {
	systems []fileSystem
	grub    *grubfs.Disks // nil unless needed
	// skipped is the first error that may have hidden a file system or a match.
	skipped  error
	warnings []string

	mu      sync.Mutex
	readErr error // see checked
}

func (b *browser) warnf(format string, args ...any) {
	switch text := escape(fmt.Sprintf(format, args...)); {
	case slices.Contains(b.warnings, text):
	case len(b.warnings) < maxWarnings:
		b.warnings = append(b.warnings, text)
	case len(b.warnings) == maxWarnings:
		b.warnings = append(b.warnings, "further warnings are omitted")
	}
}

// skip records that a part of the backup cannot be searched.
func (b *browser) skip(part string, err error) {
	b.skipped = cmp.Or(b.skipped, fmt.Errorf("read %s: %w", part, err))
	b.warnf("cannot read %s: %v", part, err)
}

func (b *browser) close() {
	if b.grub != nil {
		b.grub.Close()
	}
}

// List lists a directory, or describes a file. It follows symbolic links within their file system. It
// returns fs.ErrNotExist if no file system has the path, and ErrAmbiguous if several have it.
func List(
	ctx context.Context, r *repo.Repository, backup *argonv1.Backup, req *argonv1.ListBackupFilesRequest,
) (*argonv1.ListBackupFilesResponse, error) {
	b := &browser{}
	defer b.close()
	if err := b.discover(ctx, r, backup); err != nil {
		return nil, err
	}
	res := &argonv1.ListBackupFilesResponse{FileSystems: b.names()}
	if req.GetPath() != "" || req.GetFileSystem() != "" {
		m, err := b.find(ctx, req.GetFileSystem(), req.GetPath())
		if err != nil {
			return nil, err
		}
		res.FileSystem = m.system
		if res.Files, err = b.list(m); err != nil {
			return nil, fmt.Errorf("list %q: %w", m.path, err)
		}
	}
	res.Warnings = b.warnings
	return res, nil
}

func (b *browser) list(m match) (files []*argonv1.BackupFile, err error) {
	if !m.file.IsDir() {
		return []*argonv1.BackupFile{describe(m.name(), m.file)}, nil
	}
	entries, err := b.readDir(m.file)
	if err != nil {
		return nil, err
	}
	if len(entries) > maxListed {
		b.warnf("only the first %d of %d entries are listed; the others can still be extracted", maxListed, len(entries))
		entries = entries[:maxListed]
	}
	for _, e := range entries {
		f, err := e.Stat()
		if err != nil {
			return nil, fmt.Errorf("stat %q: %w", e.Name, err)
		}
		files = append(files, describe(e.Name, f))
	}
	return files, nil
}

// readDir returns a directory's entries in order. It drops the names with which an archive could
// escape its destination. These include duplicates: a link, and a directory of the same name.
func (b *browser) readDir(dir *fsreader.File) ([]fsreader.Entry, error) {
	entries, err := dir.ReadDir()
	slices.SortStableFunc(entries, func(a, b fsreader.Entry) int { return cmp.Compare(a.Name, b.Name) })
	valid, previous := entries[:0], ""
	for _, e := range entries {
		switch {
		case e.Name == "." || e.Name == "..":
		case e.Name == previous || strings.ContainsAny(e.Name, "/\x00"):
			b.warnf("skipped the invalid directory entry %q", e.Name)
		default:
			valid, previous = append(valid, e), e.Name
		}
	}
	return slices.Clone(valid), err
}

func describe(name string, f *fsreader.File) *argonv1.BackupFile {
	d := &argonv1.BackupFile{Name: escape(name), Directory: f.IsDir()}
	if !f.IsDir() {
		d.SizeBytes = uint64(f.Size)
	}
	if t := timestamppb.New(f.ModTime); t.IsValid() && !f.ModTime.IsZero() {
		d.Modified = t
	}
	return d
}

// escape makes a name safe for a terminal and for a protobuf string.
func escape(name string) string {
	var b strings.Builder
	for name != "" {
		r, size := utf8.DecodeRuneInString(name)
		if r == utf8.RuneError || unicode.IsControl(r) {
			fmt.Fprintf(&b, `\x%02x`, name[0])
			size = 1
		} else {
			b.WriteRune(r)
		}
		name = name[size:]
	}
	return b.String()
}

// Extract sends a file, or a directory as a tar archive. The first message describes the file, and
// the first and last can have warnings. send must not retain a message's data. Extract resolves the
// path as List does. If it fails, the data that it has sent is incomplete.
func Extract(
	ctx context.Context, r *repo.Repository, backup *argonv1.Backup, req *argonv1.ExtractBackupFileRequest,
	send func(*argonv1.ExtractBackupFileResponse) error,
) error {
	b := &browser{}
	defer b.close()
	if err := b.discover(ctx, r, backup); err != nil {
		return err
	}
	m, err := b.find(ctx, req.GetFileSystem(), req.GetPath())
	if err != nil {
		return err
	}
	write := m.file.Copy
	if m.file.IsDir() {
		write = func(w io.Writer) error { return b.writeArchive(w, m.name(), m.file) }
	} else if m.file.Type() != unix.S_IFREG {
		return fmt.Errorf("%q is neither a regular file nor a directory", m.path)
	}
	if err := send(&argonv1.ExtractBackupFileResponse{File: describe(m.name(), m.file), Warnings: b.warnings}); err != nil {
		return err
	}
	b.warnings = nil
	w := bufio.NewWriterSize(messageWriter{ctx, send}, messageSize)
	if err := write(w); err != nil {
		return fmt.Errorf("extract %q: %w", m.path, err)
	}
	if err := w.Flush(); err != nil || len(b.warnings) == 0 {
		return err
	}
	return send(&argonv1.ExtractBackupFileResponse{Warnings: b.warnings})
}

// messageWriter sends data as responses until ctx is done.
type messageWriter struct {
	ctx  context.Context
	send func(*argonv1.ExtractBackupFileResponse) error
}

// Write implements io.Writer.
func (w messageWriter) Write(p []byte) (n int, err error) {
	for data := range slices.Chunk(p, messageSize) {
		if err := w.send(&argonv1.ExtractBackupFileResponse{Data: data}); err != nil {
			return n, err
		}
		n += len(data)
	}
	return n, context.Cause(w.ctx)
}
