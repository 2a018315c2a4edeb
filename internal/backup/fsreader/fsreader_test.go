package fsreader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// crash is a script that fills a file system and shuts it down as a power failure would. It leaves the
// image in "disk", and the files that the kernel recovers from a copy in "want.tar".
const crash = `
fill() (
	mkdir -p $1/small $1/block $1/large; cd $1
	seq 50000 >text; ln text hardlink; seq 40 >inline; touch empty small/a; mkfifo fifo
	printf '\300\073\071\230' | cat - text >journal-magic
	chown 70000:80000 text; chmod 4750 text; touch -d '2100-01-01 1:2:3.4' text; touch -d 1960-01-01 empty
	ln -s text short; ln -s $(seq -s/ 275) long
	seq -f block/file-%g 40 | xargs touch
	seq -f large/%0200g 600 | xargs touch; seq -f large/%0200g 100 300 | xargs rm
	seq -f 'pwrite -q %.0f 3k' 0 16384 7000000 | xfs_io -f fragmented >/dev/null
)
truncate -s 320M disk; mkdir m; $1 -q disk >/dev/null
mount -o loop,$2 disk m; fill m/old; yes | head -c 8M >m/deleted; umount m
mount -o loop,$2 disk m; rm m/deleted; umount m
mount -o loop,$2 disk m; fallocate -l 8M m/preallocated || true
yes "$(printf 'pwrite -q 0 1\nfsync\ntruncate 0')" | head -n $3 | xfs_io -f m/wrap >/dev/null
fill m/freed; sync -f m; rm -r m/freed; sync -f m
fill m/new; seq 9 >>m/old/text; chmod 600 m/old/fragmented; mv m/old/block/file-1* m/old/small
sync m/new/text m/new/fragmented m/new/journal-magic m/old/text m/old/small # syncfs would also write ext4's metadata in place
touch m/unsynced; xfs_io -x -c shutdown m; umount m
cp disk copy; mount -o loop copy m; tar -C m --format=posix -cf want.tar .
`

func run(t testing.TB, command ...string) (dir string) {
	t.Helper()
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Dir = t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return cmd.Dir
}

func crashed(t testing.TB, mkfs, options string, syncs int) (dir string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root and loop devices")
	}
	return run(t, "unshare", "-m", "sh", "-ec", crash, "sh", mkfs, options, strconv.Itoa(3*syncs))
}

func openFile(t testing.TB, dir, name string) *io.SectionReader {
	t.Helper()
	f, err := os.Open(filepath.Join(dir, name))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	size, _ := f.Seek(0, io.SeekEnd)
	return io.NewSectionReader(f, 0, size)
}

func openImage(dev io.ReaderAt) (FS, error) {
	open, err := Probe(dev)
	if open == nil {
		return FS{}, cmp.Or(err, errors.ErrUnsupported)
	}
	return open()
}

// describe adds the metadata and the checksum of each file in a tree to a map.
func describe(to map[string]string, name string, f *File) (err error) {
	sum := crc32.NewIEEE()
	var entries []Entry
	switch {
	case len(name) > 1000 || f.Size > 16<<20:
		return errors.New("too large")
	case f.IsDir():
		entries, err = f.ReadDir()
	case f.Type() == unix.S_IFREG || f.Type() == unix.S_IFLNK:
		err = f.Copy(sum)
		fmt.Fprint(sum, f.Size, f.Links)
	}
	to[name] = fmt.Sprintf("%o %d:%d %v %x", f.Mode, f.UID, f.GID, f.ModTime.UTC(), sum.Sum32())
	for _, e := range entries {
		if err == nil && e.Name != "." && e.Name != ".." {
			if f, err = e.Stat(); err == nil {
				err = describe(to, name+"/"+e.Name, f)
			}
		}
	}
	return err
}

func checkAgainstKernel(t *testing.T, dir string) {
	t.Helper()
	image, err := openImage(openFile(t, dir, "disk"))
	archive, tarErr := OpenTar(openFile(t, dir, "want.tar"))
	if err := errors.Join(err, image.ReplayErr, tarErr); err != nil {
		t.Fatal(err)
	}
	got, want := map[string]string{}, map[string]string{}
	if err := errors.Join(describe(got, "", image.Root), describe(want, "", archive.Root)); err != nil || len(got) != len(want) || len(want) < 100 {
		t.Fatalf("got %d files, want %d: %v", len(got), len(want), err)
	}
	for name := range want {
		if got[name] != want[name] {
			t.Errorf("%s: got %s, want %s", name, got[name], want[name])
		}
	}
}

func TestCrashedImageMatchesKernel(t *testing.T) {
	for _, c := range []struct {
		name, mkfs, options string
		syncs               int // enough to wrap around the journal, if not 0
	}{
		{"ext4 of an app", "mkfs.ext4 -m 0 -E nodiscard", "discard", 0},
		{"ext4 with options", "mkfs.ext4 -b 4096 -g 512 -N 2560 -J size=4 -O inline_data,meta_bg,^resize_inode", "rw", 300},
		{"ext4 with bigalloc", "mkfs.ext4 -b 1024 -C 4096 -O bigalloc,^metadata_csum", "rw", 0},
		{"ext3 with journaled data", "mkfs.ext3 -I 128", "data=journal", 0},
		{"xfs of a share", "mkfs.xfs -K", "discard,nouuid", 0},
		{"xfs with options", "mkfs.xfs -b size=1k -n size=8k -m bigtime=0 -i nrext64=1 -l su=256k", "rw", 270},
	} {
		t.Run(c.name, func(t *testing.T) { checkAgainstKernel(t, crashed(t, c.mkfs, c.options, c.syncs)) })
	}
}

func TestUnreplayedJournalIsReported(t *testing.T) {
	fs, err := openImage(openFile(t, crashed(t, "mkfs.ext4 -O fast_commit", "rw", 0), "disk"))
	if err != nil || fs.ReplayErr == nil {
		t.Errorf("got %v and ReplayErr %v, want only a ReplayErr", err, fs.ReplayErr)
	}
}

// hostileDevice changes the result of one read, and limits the number of reads.
type hostileDevice struct {
	io.ReaderAt
	reads, target, off int
	patch              []byte
}

func (d *hostileDevice) ReadAt(p []byte, off int64) (int, error) {
	if d.reads++; d.reads > d.target+200 {
		return 0, context.Canceled
	}
	n, err := d.ReaderAt.ReadAt(p, off)
	if d.reads == d.target && n > 0 {
		copy(p[d.off%n:], d.patch)
	}
	return n, err
}

// FuzzImage checks that corrupt images and archives cause neither panics nor endless loops.
func FuzzImage(f *testing.F) {
	ext, xfs := crashed(f, "mkfs.ext4 -O inline_data", "rw", 0), crashed(f, "mkfs.xfs", "rw", 0)
	images := []*io.SectionReader{openFile(f, ext, "disk"), openFile(f, xfs, "disk"), openFile(f, xfs, "want.tar")}
	for n := range uint16(60) {
		f.Add(uint8(n), 1+n*n, 4*n, []byte{0xff, 0xff})
	}
	f.Fuzz(func(_ *testing.T, image uint8, target, off uint16, patch []byte) {
		base := images[int(image)%len(images)]
		dev := io.NewSectionReader(&hostileDevice{ReaderAt: base, target: int(target), off: int(off), patch: patch}, 0, base.Size())
		fs, err := openImage(dev)
		if errors.Is(err, errors.ErrUnsupported) {
			fs, err = OpenTar(dev)
		}
		if err == nil {
			_ = describe(map[string]string{}, "", fs.Root)
		}
	})
}
