package image

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/dustin/go-humanize"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/stream"
)

// Format is the format of an imported file.
type Format string

// The formats that can be imported.
const (
	QCOW2 Format = "qcow2"
	Raw   Format = "raw"
	// VMDK is a single-file VMDK: monolithicSparse or streamOptimized.
	VMDK Format = "vmdk"
	VDI  Format = "vdi"
	VHDX Format = "vhdx"
	// ISO is a raw file that was detected as an ISO 9660 CD image.
	ISO Format = "iso"
	// OVA is a tar archive of a machine's OVF descriptor and its disks.
	OVA Format = "ova"
	// Stream is a full snapshot stream, as written by a volume export.
	Stream Format = "stream"
)

// formats lists the formats that a user can specify.
var formats = []Format{QCOW2, Raw, VMDK, VDI, VHDX, OVA, Stream, App}

// ParseFormat validates a user-supplied format name. The empty string means automatic detection.
func ParseFormat(word string) (Format, error) {
	if f := Format(word); word == "" || slices.Contains(formats, f) {
		return f, nil
	}
	return "", notImagef("unknown format %q: use qcow2, raw, vmdk, vdi, vhdx, ova, stream or app", word)
}

// ErrNotImage indicates that a file cannot be used as an image because it has an unsupported
// format, is truncated or references other files. The error text gives the reason.
var ErrNotImage = errors.New("not a usable image")

// ErrSingleDisk is returned for an OVA that does not have exactly one disk. It matches ErrNotImage.
var ErrSingleDisk = notImagef("an image holds only one")

// MaxSize is the maximum virtual size of an image in bytes. It equals the limit for volumes, which
// are created from images.
const MaxSize = volume.MaxSize

// sector is the disk sector size in bytes.
const sector = volume.SectorSize

// peekSize is the number of leading bytes read for format detection. It covers every signature that
// detectFormat recognizes.
const peekSize = 128 << 10

// notImagef returns an error that matches ErrNotImage but has only the formatted text as its
// message.
func notImagef(format string, args ...any) error {
	return &notImageError{fmt.Sprintf(format, args...)}
}

type notImageError struct{ text string }

func (e *notImageError) Error() string        { return e.text }
func (e *notImageError) Is(target error) bool { return target == ErrNotImage }

// detectFormat determines a file's format from its first bytes. The want argument is the format
// that the user specified, or "". A file without a known signature is treated as raw only if the
// user specified Raw.
func detectFormat(head []byte, want Format) (Format, error) {
	if _, err := ParseFormat(string(want)); err != nil {
		return "", err
	}
	if len(head) == 0 {
		return "", notImagef("the file is empty")
	}
	found, known := identify(head)
	switch {
	case known != "" && (want == "" || want == known):
		return known, nil
	case known != "" && want == Raw:
		return "", notImagef("the file is %s, not raw: omit the format to detect it automatically", found)
	case want != "" && want != Raw:
		return "", notImagef("the file is not %s: its header indicates %s", want, cmp.Or(found, "an unknown format"))
	case found != "":
		return "", notImagef("the file is %s, not a disk that can be imported: use qcow2, raw, vmdk, vdi, vhdx or ova", found)
	case want == Raw || isDisk(head):
		return Raw, nil
	}
	return "", notImagef("the file is neither qcow2, vmdk, vdi, vhdx or ova, nor a raw disk with a partition table or file system: if it is a raw disk, set the format to raw; for direct kernel boot, set it to kernel or initrd")
}

type signature struct {
	name  string
	at    int
	bytes string
}

// iso9660 is the signature of a CD's volume descriptor (ECMA-119, section 8.4).
var iso9660 = signature{"ISO 9660", 0x8001, "CD001"}

func (m signature) matches(head []byte) bool {
	return len(head) >= m.at+len(m.bytes) && string(head[m.at:m.at+len(m.bytes)]) == m.bytes
}

// identify describes a file by its signature, or returns "" if none matches. format is set only for
// formats that can be imported.
func identify(head []byte) (name string, format Format) {
	if stream.HasMagic(head) {
		return "a snapshot stream", Stream
	}
	for _, f := range []struct {
		signature
		format Format
	}{
		{signature{"qcow2", 0, "QFI\xfb"}, QCOW2},
		{signature{"vmdk", 0, "KDMV"}, VMDK},
		{signature{"vhdx", 0, "vhdxfile"}, VHDX},
		{signature{"vdi", 0x40, "\x7f\x10\xda\xbe"}, VDI},
		{signature{"ova", 257, "ustar"}, OVA},
		{signature{"a VMDK descriptor whose data is in other files", 0, "# Disk DescriptorFile"}, ""},
		{signature{"a legacy VMDK", 0, "COWD"}, ""},
		{signature{"a VHD image", 0, "conectix"}, ""},
		{signature{"a QED image", 0, "QED\x00"}, ""},
		{signature{"compressed with gzip", 0, "\x1f\x8b"}, ""},
		{signature{"compressed with xz", 0, "\xfd7zXZ\x00"}, ""},
		{signature{"compressed with zstd", 0, "\x28\xb5\x2f\xfd"}, ""},
		{signature{"compressed with bzip2", 0, "BZh"}, ""},
		{signature{"a zip archive", 0, "PK\x03\x04"}, ""},
		{signature{"an OVF descriptor (import the OVA that contains it)", 0, "<?xml"}, ""},
		{signature{"an ELF executable", 0, "\x7fELF"}, ""},
	} {
		if f.matches(head) {
			return f.name, f.format
		}
	}
	return "", ""
}

// isDisk reports whether head is the start of a bootable or mountable disk.
func isDisk(head []byte) bool {
	for _, m := range []signature{
		{"boot sector", 510, "\x55\xaa"},
		{"GPT", 512, "EFI PART"},
		{"GPT, 4096-byte sectors", 4096, "EFI PART"},
		{"ext2, ext3, ext4", 1024 + 56, "\x53\xef"},
		{"XFS", 0, "XFSB"},
		{"btrfs", 0x10040, "_BHRfS_M"},
		iso9660,
		{"squashfs", 0, "hsqs"},
		{"LVM", 512 + 24, "LVM2 001"},
		{"LUKS", 0, "LUKS\xba\xbe"},
		{"swap", 4086, "SWAPSPACE2"},
	} {
		if m.matches(head) {
			return true
		}
	}
	return false
}

func checkSize(n uint64) error {
	switch {
	case n == 0:
		return notImagef("the virtual disk is empty")
	case n%512 != 0:
		return notImagef("virtual disk size %d is not a multiple of 512, so the file is probably truncated; "+
			"if it is complete, set the format to raw", n)
	case n > MaxSize:
		return notImagef("virtual disk size is %s, but at most %s can be imported", humanize.IBytes(n), humanize.IBytes(MaxSize))
	}
	return nil
}

// checkRaw rejects a raw disk that is shorter than its partition table declares. The check is
// skipped if trusted is set, which means that the user specified the raw format. Users need this
// override because an intact disk can fail the check: if partitions are aligned to cylinders, the
// last partition can extend beyond the end of the disk.
func checkRaw(r io.ReaderAt, size int64, trusted bool) error {
	if err := checkSize(uint64(size)); err != nil || trusted {
		return err
	}
	err := CheckRawLength(r, size)
	if errors.Is(err, ErrNotImage) {
		return fmt.Errorf("%w; if the file is complete, set the format to raw", err)
	}
	return err
}

// CheckRawLength returns ErrNotImage if a raw disk is shorter than its partition table or file
// system declares.
func CheckRawLength(r io.ReaderAt, size int64) error {
	head, err := readHead(r, size)
	if err != nil {
		return err
	}
	if declared, what := declaredSize(head); declared > uint64(size) {
		return notImagef("the raw disk is truncated: its %s declares %d bytes, the file has %d", what, declared, size)
	}
	return nil
}

// readHead returns the first peekSize bytes of a file, or all of a shorter file.
func readHead(r io.ReaderAt, size int64) ([]byte, error) {
	head := make([]byte, min(size, peekSize))
	if err := readAt(r, head, 0); err != nil {
		return nil, fmt.Errorf("read image header: %w", err)
	}
	return head, nil
}

// partitionsEnd returns the minimum disk size in bytes implied by the partition table, or 0 if
// unknown.
func partitionsEnd(head []byte) uint64 {
	switch {
	case len(head) < 1024, iso9660.matches(head), !bytes.Equal(head[510:512], []byte{0x55, 0xaa}):
		return 0
	case string(head[512:520]) == "EFI PART":
		backup := binary.LittleEndian.Uint64(head[512+32:])
		if backup >= MaxSize/sector {
			return MaxSize + 1
		}
		return (backup + 1) * sector
	}
	var end uint64
	for i := range 4 {
		e := head[446+16*i:][:16]
		switch {
		case e[0] != 0 && e[0] != 0x80:
			return 0 // the boot sector of a file system, not a partition table
		case e[4] == 0 || e[4] == 0xee:
			continue
		}
		start, n := binary.LittleEndian.Uint32(e[8:]), binary.LittleEndian.Uint32(e[12:])
		end = max(end, (uint64(start)+uint64(n))*sector)
	}
	return end
}
