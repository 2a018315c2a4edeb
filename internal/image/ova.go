package image

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"path"
	"strings"

	"github.com/dustin/go-humanize"
)

// Limits on an OVA. They are far above real-world values, but low enough to bound resource use.
const (
	maxOVAEntries         = 64
	maxOVADescriptorBytes = 4 << 20
	maxOVADisks           = 16
	maxOVAItems           = 4096
)

// Hints describes the hardware of the machine that a disk was exported from. Zero values mean
// unspecified.
type Hints struct {
	CPUs        int
	MemoryBytes int64
	Firmware    string // "bios" or "uefi"
	// Networks is the number of NICs.
	Networks int
}

// section is the byte range of one file within the OVA's tar archive. Files are read in place, so
// nothing is extracted and their names are never used as paths.
type section struct{ off, size int64 }

// readOVA parses an OVA (DMTF DSP0243) and returns its disks in the order in which they are
// attached to the machine.
func readOVA(ctx context.Context, f io.ReaderAt, size int64) (*ovaContents, error) {
	files, err := readTar(f, size)
	if err != nil {
		return nil, err
	}
	var description, manifest string
	for name := range files {
		switch strings.ToLower(path.Ext(name)) {
		case ".ovf":
			if description != "" {
				return nil, notImagef("the OVA contains several descriptors: %.60q and %.60q", description, name)
			}
			description = name
		case ".mf":
			manifest = name
		}
	}
	if description == "" {
		return nil, notImagef("the tar archive is not an OVA: it contains no .ovf file")
	}
	text, err := readSmall(f, files[description], description)
	if err != nil {
		return nil, err
	}
	if manifest != "" {
		if err := checkManifest(ctx, f, files, manifest); err != nil {
			return nil, err
		}
	}
	return parseOVF(text, files, f)
}

// readTar indexes the archive's members by name. The names are used only for comparison.
func readTar(f io.ReaderAt, size int64) (map[string]section, error) {
	files := map[string]section{}
	in := io.NewSectionReader(f, 0, size)
	archive := tar.NewReader(in)
	for {
		h, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return files, nil
		}
		if err != nil {
			return nil, notImagef("the OVA is damaged or truncated: %v", err)
		}
		at, err := in.Seek(0, io.SeekCurrent)
		if err != nil {
			return nil, fmt.Errorf("read OVA: %w", err)
		}
		name := strings.TrimPrefix(h.Name, "./")
		switch {
		case h.Typeflag == tar.TypeDir && name == "":
			continue // the "./" entry that tar writes when archiving a directory
		case len(files) == maxOVAEntries:
			return nil, notImagef("the OVA contains more than %d files", maxOVAEntries)
		case h.Typeflag == tar.TypeDir:
			return nil, notImagef("the archive has the directory %.60q, so it is not an OVA: for a root file system, use the format app", h.Name)
		case h.Typeflag != tar.TypeReg || isSparse(h):
			return nil, notImagef("OVA member %.60q is not a regular file", h.Name)
		case name == "" || name != path.Base(name) || name == ".." || strings.ContainsAny(name, "\\\x00"):
			return nil, notImagef("OVA member %.60q must not have a path", h.Name)
		case h.Size > size-at:
			return nil, notImagef("the OVA is truncated: %.60q extends beyond its end", name)
		}
		if _, twice := files[name]; twice {
			return nil, notImagef("the OVA contains %.60q twice", name)
		}
		files[name] = section{at, h.Size}
	}
}

// isSparse reports whether a member is a GNU sparse file, whose content differs from its bytes in
// the archive.
func isSparse(h *tar.Header) bool {
	for key := range h.PAXRecords {
		if strings.HasPrefix(key, "GNU.sparse.") {
			return true
		}
	}
	return false
}

func readSmall(f io.ReaderAt, s section, name string) ([]byte, error) {
	if s.size > maxOVADescriptorBytes {
		return nil, notImagef("OVA member %.60q is too large for a descriptor or manifest (%s)", name, humanize.IBytes(uint64(s.size)))
	}
	text := make([]byte, s.size)
	if err := readAt(f, text, s.off); err != nil {
		return nil, fmt.Errorf("read OVA: %w", err)
	}
	return text, nil
}

// manifestHashes lists the supported manifest algorithms. SHA-1 detects corruption but not
// tampering.
var manifestHashes = map[string]func() hash.Hash{
	"SHA1": sha1.New, "SHA256": sha256.New, "SHA384": sha512.New384, "SHA512": sha512.New,
}

// checkManifest verifies the archive's files against manifest lines such as "SHA256(disk.vmdk)=
// 9f86...". The manifest must not list a file twice. Otherwise, thousands of lines that name the
// same large file would take days to hash.
func checkManifest(ctx context.Context, f io.ReaderAt, files map[string]section, name string) error {
	text, err := readSmall(f, files[name], name)
	if err != nil {
		return err
	}
	seen := map[string]bool{}
	for line := range bytes.Lines(text) {
		head, sum, ok := strings.Cut(strings.TrimSpace(string(line)), "=")
		kind, file, ok2 := strings.Cut(strings.TrimSuffix(strings.TrimSpace(head), ")"), "(")
		if strings.TrimSpace(string(line)) == "" {
			continue
		}
		if !ok || !ok2 {
			return notImagef("malformed line in OVA manifest: %.60q", line)
		}
		known, ok := manifestHashes[strings.ReplaceAll(strings.ToUpper(strings.TrimSpace(kind)), "-", "")]
		if !ok {
			return notImagef("unsupported OVA manifest algorithm %.20q (want SHA1, SHA256, SHA384 or SHA512)", strings.TrimSpace(kind))
		}
		h := known()
		file = strings.TrimPrefix(file, "./")
		s, ok := files[file]
		switch {
		case !ok:
			return notImagef("the OVA is incomplete: %.60q is listed in its manifest but missing", file)
		case seen[file]:
			return notImagef("the OVA is damaged: its manifest lists %.60q twice", file)
		}
		seen[file] = true
		if _, err := copyWith(ctx, h, io.NewSectionReader(f, s.off, s.size), s.size); err != nil {
			return fmt.Errorf("read OVA: %w", err)
		}
		if got := hex.EncodeToString(h.Sum(nil)); !strings.EqualFold(got, strings.TrimSpace(sum)) {
			return notImagef("the OVA is damaged: the checksum of %.60q does not match the manifest", file)
		}
	}
	return nil
}
