package browse

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"regexp"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
	"k8s.io/utils/lru"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/fsreader"
	"github.com/argon-cluster/argon/internal/image/grubfs"
)

// This file reads devices and files through GRUB. Every argument starts with a device that GRUB has
// listed, and continues with names that GRUB has listed. No part of a request reaches GRUB.

const (
	maxDevices = 128
	// grubTimeout bounds each command that does not copy a file.
	grubTimeout = 2 * time.Minute
	// Each read from a logical volume starts a process, so small reads are cached.
	cacheBlockSize = 1 << 20
	cacheBlocks    = 32
)

var (
	loopName   = regexp.MustCompile(`^loop(\d+)(?:,[a-z]+(\d+))?$`)
	deviceType = regexp.MustCompile(`^\s*\w+ \S+: Filesystem type (\w+)`)
	deviceSpan = regexp.MustCompile(`(?:Partition start at ([\d.]{1,15})KiB)? - Total size ([\d.]{1,15})KiB\s*$`)
	// entryHeader matches the size and the time before a name in the output of "ls -l".
	entryHeader = regexp.MustCompile(`\n(DIR {9}|\?{12}|\d{12,18}|\d[\d ]{11})(?: (\d{14}) )?`)
)

// grubDevice is a disk, a partition or a logical volume.
type grubDevice struct {
	*browser
	ctx   context.Context
	name  string     // in GRUB's syntax, without parentheses
	cache *lru.Cache // shared by all devices
}

func (b *browser) discoverWithGRUB(ctx context.Context, disks []disk, consistency argonv1.SnapshotConsistency) {
	var readers []*io.SectionReader
	for _, d := range disks {
		readers = append(readers, d.SectionReader)
	}
	var devices []string
	err := b.checked(func() (err error) {
		ctx, cancel := context.WithTimeout(ctx, grubTimeout)
		defer cancel()
		if b.grub, err = grubfs.Open(readers); err == nil {
			devices, err = b.grub.Devices(ctx)
		}
		return err
	})
	if len(devices) > maxDevices {
		devices, err = devices[:maxDevices], fmt.Errorf("more than %d devices", maxDevices)
	}
	if err != nil {
		b.skip("partitions and logical volumes", err)
	}
	cache := lru.New(cacheBlocks)
	for _, name := range devices {
		if s, err := (grubDevice{b, ctx, strings.Trim(name, "()"), cache}).probe(disks, consistency); err != nil {
			b.skip(s.name, err)
		} else if s.open != nil {
			b.systems = append(b.systems, s)
		}
	}
}

// probe leaves the result's open function nil if the device has no known file system.
func (d grubDevice) probe(disks []disk, consistency argonv1.SnapshotConsistency) (s fileSystem, err error) {
	info, infoErr := d.output("ls", "("+d.name+")")
	kind, start, size := parseDeviceInfo(info)
	s.name = d.name
	content := newSection(size, d.readCached(size))
	if m := loopName.FindStringSubmatch(d.name); m != nil {
		if n, _ := strconv.Atoi(m[1]); n < len(disks) {
			s.name, content = path.Join(disks[n].name, m[2]), io.NewSectionReader(disks[n], start, size)
		}
	}
	// GRUB's probes read widely, so infoErr may concern a chunk that fsreader does not need.
	if size > 0 {
		if s.open, err = fsreader.Probe(content); s.open != nil || err != nil {
			return s, err
		}
	}
	if kind == "" {
		return s, infoErr
	}
	opened := fsreader.FS{Root: d.file("", grubEntry{dir: true})}
	s.open = func() (fsreader.FS, error) { return opened, nil }
	s.foldCase = kind == "fat" || kind == "exfat" || kind == "ntfs"
	if !s.foldCase {
		s.caveat = "owners, permissions and symbolic links are not available for " + kind
	}
	if kind != "fat" && consistency != argonv1.SnapshotConsistency_SNAPSHOT_CONSISTENCY_QUIESCED {
		opened.ReplayErr = fmt.Errorf("%s requires a quiesced backup", kind)
	}
	if kind == "btrfs" { // the subvolumes of common distributions
		s.mounts = []mount{{"/home", "@home"}, {"/", "@"}, {"/", "@rootfs"}, {"/", "root"}}
	}
	return s, nil
}

// parseDeviceInfo parses the output of "ls (DEVICE)", which has an untrusted label in the middle.
func parseDeviceInfo(info string) (kind string, start, size int64) {
	if m := deviceType.FindStringSubmatch(info); m != nil {
		kind = m[1]
	}
	if m := deviceSpan.FindStringSubmatch(info); m != nil {
		startKiB, _ := strconv.ParseFloat(m[1], 64) // 0 for a whole disk
		sizeKiB, _ := strconv.ParseFloat(m[2], 64)
		start, size = int64(startKiB*1024), int64(sizeKiB*1024)
	}
	return kind, start, size
}

func (d grubDevice) output(args ...string) (out string, err error) {
	ctx, cancel := context.WithTimeout(d.ctx, grubTimeout)
	defer cancel()
	err = d.checked(func() error { out, err = d.grub.Output(ctx, args...); return err })
	return out, err
}

// copy runs a command that must write exactly size bytes.
func (d grubDevice) copy(w io.Writer, size int64, args ...string) error {
	return d.checked(func() error {
		return d.grub.Run(d.ctx, func(r io.Reader) error {
			n, err := io.Copy(w, io.LimitReader(r, size))
			if extra, _ := io.CopyN(io.Discard, r, 1); err == nil && n+extra != size {
				err = fmt.Errorf("GRUB returned %d bytes, want %d: restore or export the backup to read this file", n+extra, size)
			}
			return err
		}, args...)
	})
}

func (d grubDevice) read(p []byte, off int64) error {
	return d.noteRead(d.copy(struct{ io.Writer }{bytes.NewBuffer(p[:0])}, int64(len(p)), // ReadFrom would reallocate p.
		"--root="+d.name, fmt.Sprint("--skip=", off), fmt.Sprint("--length=", len(p)), "cat", "-"))
}

// readCached returns a function that reads the device, which has the given size.
func (d grubDevice) readCached(size int64) readFunc {
	type key struct {
		device string
		start  int64
	}
	return func(p []byte, off int64) error {
		start := off - off%cacheBlockSize
		if off+int64(len(p)) > start+cacheBlockSize {
			return d.read(p, off)
		}
		block, ok := d.cache.Get(key{d.name, start})
		if !ok {
			block = make([]byte, min(cacheBlockSize, size-start))
			if err := d.read(block.([]byte), start); err != nil {
				return err
			}
			d.cache.Add(key{d.name, start}, block)
		}
		copy(p, block.([]byte)[off-start:])
		return context.Cause(d.ctx)
	}
}

// file returns the file at a path. GRUB does not report permissions, so the file is private.
func (d grubDevice) file(name string, e grubEntry) *fsreader.File {
	if e.dir {
		return &fsreader.File{
			Mode: unix.S_IFDIR | 0o700, ModTime: e.modTime,
			ReadDir: func() ([]fsreader.Entry, error) { return d.readDir(name + "/") },
		}
	}
	return &fsreader.File{Mode: unix.S_IFREG | 0o600, ModTime: e.modTime, Size: e.size, Copy: func(w io.Writer) error {
		return d.copy(w, e.size, "cat", "("+d.name+")"+name)
	}}
}

func (d grubDevice) readDir(dir string) (entries []fsreader.Entry, err error) {
	short, err := d.output("--", "ls", "-a", "("+d.name+")"+dir)
	if err != nil {
		return nil, err
	}
	long, err := d.output("--", "ls", "-la", "("+d.name+")"+dir)
	if err != nil {
		return nil, err
	}
	listed, complete, err := parseListing(short, long)
	if err == nil && !complete {
		d.warnf("skipped entries of %q that GRUB cannot open, such as symbolic links to directories", dir)
	}
	for _, e := range listed {
		entries = append(entries, fsreader.Entry{Name: e.name, Stat: func() (*fsreader.File, error) { return d.file(dir+e.name, e), nil }})
	}
	return entries, err
}

type grubEntry struct {
	name    string
	dir     bool
	size    int64
	modTime time.Time
}

// parseListing parses the output of "ls -a" and "ls -la". GRUB does not quote names, and the long
// listing omits the files that GRUB cannot open. The short listing reveals both problems.
func parseListing(short, long string) (entries []grubEntry, complete bool, err error) {
	long, ok := strings.CutSuffix("\n"+long, "\n\n") // The final newline is the only sign of success.
	if !ok || !strings.HasSuffix(short, "\n") {
		return nil, false, errors.New("GRUB cannot read the directory")
	}
	if entryHeader.MatchString(short) {
		return nil, false, errors.New("a file name with a newline makes GRUB's listing ambiguous")
	}
	names, unlisted := entryHeader.Split(long, -1), len(short)-1
	for i, header := range entryHeader.FindAllStringSubmatch(long, -1) {
		var e grubEntry
		e.name, e.dir = strings.CutSuffix(names[i+1], "/")
		e.modTime, _ = time.Parse("20060102150405", header[2]) // zero if unknown
		if e.size, err = strconv.ParseInt(strings.TrimSpace(header[1]), 10, 64); err == nil || e.dir {
			entries = append(entries, e)
			unlisted -= len(names[i+1]) + 1
		}
	}
	return entries, unlisted == 0, nil
}
