package browse

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/backend"
	"github.com/argon-cluster/argon/internal/backup/backend/memory"
	"github.com/argon-cluster/argon/internal/backup/fsreader"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// tree is a script that creates the directory t.
const tree = `PATH=$PATH:/usr/sbin; umask 022
mkdir -p t/etc t/odd items; echo root >t/etc/fstab; seq 400000 >t/big
for name in 'a b' "$(printf 'new\nline')" "$(printf 'bad\377')" -l '(host)' grüße; do echo odd >"t/odd/$name"; done
ln -s /etc/fstab t/absolute; ln -s ../../../etc t/up; ln -s loop t/loop
ln -s '(host)/etc/passwd' t/host; ln -s /etc/passwd t/passwd
`

type fixture struct {
	*testing.T
	store  *memory.Backend
	repo   *repo.Repository
	backup *argonv1.Backup
	big    string
}

func (f fixture) check(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// backUp runs a script, and backs up the files that the script creates in the directory "items".
func backUp(t *testing.T, kind, script string, volumes ...*argonv1.AppVolume) fixture {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root and FUSE")
	}
	f := fixture{T: t, store: &memory.Backend{}, backup: &argonv1.Backup{Subject: &argonv1.BackupSubject{Kind: kind}}}
	cmd := exec.Command("sh", "-ec", tree+script)
	cmd.Dir = t.TempDir()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	big, err := os.ReadFile(filepath.Join(cmd.Dir, "t/big"))
	f.check(err)
	f.big = string(big)
	f.repo, err = repo.Create(t.Context(), f.store, repo.NewKey())
	f.check(err)
	session, err := f.repo.Begin(t.Context(), strings.Repeat("0", 26))
	f.check(err)
	defer session.Close(t.Context())
	w, err := session.NewWriter(t.Context(), repo.WriteOptions{})
	f.check(err)
	names, _ := filepath.Glob(cmd.Dir + "/items/*")
	for _, name := range names {
		file, err := os.Open(name)
		f.check(err)
		item := &argonv1.BackupItem{Type: record.ItemVolume, Name: filepath.Base(name)}
		if item.Name == "tar" {
			item.Type = record.ItemFiles
		}
		item.Blob, err = w.WriteStream(t.Context(), file)
		f.check(errors.Join(err, file.Close()))
		f.backup.Items = append(f.backup.Items, item)
	}
	f.check(w.Commit(t.Context(), f.backup, &catalogv1.BackupDefinition{App: &catalogv1.App{Spec: &argonv1.AppSpec{Volumes: volumes}}}))
	return f
}

func (f fixture) list(system, path string) (*argonv1.ListBackupFilesResponse, error) {
	return List(f.Context(), f.repo, f.backup, &argonv1.ListBackupFilesRequest{FileSystem: system, Path: path})
}

func (f fixture) extract(system, path string) (string, error) {
	var data []byte
	err := Extract(f.Context(), f.repo, f.backup, &argonv1.ExtractBackupFileRequest{FileSystem: system, Path: path}, func(m *argonv1.ExtractBackupFileResponse) error {
		data = append(data, m.GetData()...)
		return nil
	})
	return string(data), err
}

func (f fixture) wantFile(system, path, want string) {
	f.Helper()
	if got, err := f.extract(system, path); err != nil || got != want {
		f.Errorf("extract %q: got %.40q, %v, want %.40q", path, got, err, want)
	}
}

// headers describes the entries of an archive.
func (f fixture) headers(archive string, err error) (list []string) {
	f.Helper()
	f.check(err)
	for r := tar.NewReader(strings.NewReader(archive)); ; {
		h, err := r.Next()
		if err == io.EOF {
			return list
		}
		f.check(err)
		list = append(list, fmt.Sprintf("%s %c %o %d:%d %d %s", h.Name, h.Typeflag, h.Mode, h.Uid, h.Gid, h.Size, h.Linkname))
	}
}

// lvm is a script that spreads an ext4 file system over a logical volume on two disks. It needs no
// device mapper.
const lvm = `truncate -s 8M items/a items/b
a=$(losetup -f --show items/a); b=$(losetup -f --show items/b); trap 'losetup -d $a $b' EXIT
o="--devices $a,$b --driverloaded n -An"
vgcreate $o -s 1M argontest $a $b; lvcreate $o -an -Zn -n root -l 14 argontest $a $b
seq 700000 >t/a; mkfs.ext4 -q -d t lv 14M
dd if=lv of=$a bs=1M seek=1 count=7 conv=fsync; dd if=lv of=$b bs=1M seek=1 skip=7 conv=fsync`

func TestFileSystems(t *testing.T) {
	for _, c := range []struct{ name, kind, script, systems string }{
		{"ext4", "volume", "mkfs.ext4 -q -d t items/d 16M", "d"},
		{"gpt", "machine", `truncate -s 24M items/d; printf 'label:gpt\n2048,4096\n8193,\n' | sfdisk -q items/d
			mkfs.vfat --offset 2048 items/d 2048; mkfs.ext4 -qF -d t -L "$(printf '\n(host)')" -E offset=$((8193*512)) items/d 16M`, "d/1 d/2"},
		{"lvm", "machine", lvm, "lvm/argontest-root"},
		{"btrfs", "machine", "mkdir top; cp -a t top/@; truncate -s 120M items/d; mkfs.btrfs -q -r top items/d", "d"},
		{"share", "share", `truncate -s 320M items/d; mkfs.xfs -q items/d; mkdir m
			unshare -m sh -ec 'mount -o loop,dirsync,wsync items/d m; cp -a t m/export; mkdir m/etc; touch m/etc/passwd; sync -f m; xfs_io -x -c shutdown m'`, "d"},
		{"tar", "share", "tar -C t -cf items/tar .", "tar"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := backUp(t, c.kind, c.script)
			res, err := f.list("", "odd")
			f.check(err)
			var names []string
			for _, file := range res.GetFiles() {
				names = append(names, file.GetName())
				f.wantFile("", "/odd/"+file.GetName(), "odd\n")
			}
			if strings.Join(names, "|") != `(host)|-l|a b|bad\xff|grüße|new\x0aline` || strings.Join(res.GetFileSystems(), " ") != c.systems || len(res.GetWarnings()) > 0 != (c.name == "btrfs") {
				t.Errorf("got listing %v", res)
			}
			if got := f.headers(f.extract("", "/odd/")); len(got) != 7 || !strings.HasPrefix(got[6], "odd/new\nline ") {
				t.Errorf("got archive %q", got)
			}
			f.wantFile("", "/etc/fstab", "root\n")
			f.wantFile(res.GetFileSystem(), "/big", f.big)
			if c.name != "btrfs" {
				f.wantFile("", "/absolute", "root\n")
				f.wantFile("", "/up/fstab", "root\n")
			}
			for _, bad := range [][2]string{
				{"", "(host)/etc/passwd"},
				{"", "../../etc/passwd"},
				{"", "/host"},
				{"", "/passwd"},
				{"", "/up/passwd"},
				{"", "/loop"},
				{"host", "/etc/passwd"},
				{"(host)", "/etc/passwd"},
			} {
				if _, err := f.extract(bad[0], bad[1]); err == nil {
					t.Errorf("extract %q succeeded", bad)
				}
			}
		})
	}
}

func TestWindowsFileSystems(t *testing.T) {
	f := backUp(t, "machine", `truncate -s 16M items/fat items/ntfs
		mkfs.vfat items/fat; mcopy -i items/fat t/big '::Long Name.txt'; mcopy -s -i items/fat t/etc ::
		mkntfs -qFf items/ntfs; ntfscp items/ntfs t/big 'Long Name.txt'`)
	f.wantFile("fat", "/long name.TXT", f.big)
	f.wantFile("ntfs", "/long name.TXT", f.big)
	f.wantFile("", "/etc/fstab", "root\n")
	if _, err := f.extract("", "/Long Name.txt"); !errors.Is(err, ErrAmbiguous) {
		t.Errorf("got %v, want ErrAmbiguous", err)
	}
	if _, err := f.extract("", "/missing"); !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), "journal") {
		t.Errorf("got %v, want ErrNotExist with a warning about the journal", err)
	}
}

func TestAppVolume(t *testing.T) {
	f := backUp(t, "app", `ln t/etc/fstab t/etc/hard; ln -s /x t/etc/link; mknod t/etc/null c 1 3; chown 5:6 t/etc/fstab; chmod 640 t/etc/fstab
		mkfs.ext4 -q -d t items/data-1 16M`, &argonv1.AppVolume{Name: "data-{instance}", Path: "/srv/conf", SubPath: "etc"})
	f.wantFile("", "/etc/fstab", "root\n")
	want := []string{"conf/ 5 755 0:0 0 ", "conf/fstab 0 640 5:6 5 ", "conf/hard 1 640 5:6 0 conf/fstab", "conf/link 2 777 0:0 0 /x"}
	if got := f.headers(f.extract("", "/srv/conf")); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// The loss of any chunk either leaves an archive unchanged, or is reported as damage.
func TestDamagedChunk(t *testing.T) {
	for name, script := range map[string]string{
		"ext4": "mkfs.ext4 -q -d t items/d 16M", "tar": "tar -C t -cf items/tar .", "lvm": lvm,
		"fat": "mkfs.vfat -C items/d 16384; mcopy -s -i items/d t/big t/etc ::",
	} {
		t.Run(name, func(t *testing.T) {
			f := backUp(t, "volume", script)
			want, err := f.extract("", "/")
			f.check(err)
			failures := 0
			f.check(f.store.List(t.Context(), "chunks", func(o backend.Object) error {
				data, err := f.store.Get(t.Context(), o.Name, int(o.Size), nil)
				f.check(errors.Join(err, f.store.Delete(t.Context(), o.Name)))
				if got, err := f.extract("", "/"); errors.Is(err, repo.ErrDamaged) && strings.HasPrefix(want, got) {
					failures++
				} else if err != nil || got != want {
					t.Errorf("without %s: got %d of %d bytes, %v", o.Name, len(got), len(want), err)
				}
				return f.store.Put(t.Context(), o.Name, data)
			}))
			if failures < 3 {
				t.Errorf("only %d chunks were needed", failures)
			}
		})
	}
}

func TestHostileDirectory(t *testing.T) {
	dirOf := func(child *fsreader.File, names ...string) *fsreader.File {
		return &fsreader.File{Mode: unix.S_IFDIR, ReadDir: func() (entries []fsreader.Entry, _ error) {
			for _, name := range names {
				entries = append(entries, fsreader.Entry{Name: name, Stat: func() (*fsreader.File, error) { return child, nil }})
			}
			return entries, nil
		}}
	}
	var archive strings.Builder
	err := new(browser).writeArchive(&archive, "d", dirOf(dirOf(nil), "..", "", "../x", "/x", "x\x00", "ok", "ok"))
	if got := (fixture{T: t}).headers(archive.String(), err); len(got) != 2 {
		t.Errorf("got %q, want d and d/ok", got)
	}
	for inode := range uint64(2) {
		cycle := &fsreader.File{}
		*cycle = *dirOf(cycle, "a", "b")
		if cycle.Inode = inode; new(browser).writeArchive(io.Discard, "d", cycle) == nil {
			t.Errorf("a cycle with inode %d was accepted", inode)
		}
	}
	var names []string
	for n := range maxListed + 1 {
		names = append(names, strconv.Itoa(n))
	}
	b := &browser{}
	if files, err := b.list(match{file: dirOf(dirOf(nil), names...)}); err != nil || len(files) != maxListed || len(b.warnings) != 1 {
		t.Errorf("got %d files, %q, %v", len(files), b.warnings, err)
	}
}

// The directories of a tar archive are in memory, so no failed read ends a long lookup.
func TestLookupCanBeCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := (fileSystem{}).resolve(ctx, &fsreader.File{}, "a"); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want a cancellation", err)
	}
}

// FuzzGRUBOutput checks that no file name can forge or hide an entry.
func FuzzGRUBOutput(f *testing.F) {
	for _, name := range []string{"a b", "a\n", "a\n1            20260101000000 b", "a\n1          ", "\xff\x1b", " - Total size 1.5KiB"} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		_, _, _ = parseListing(name, name)
		if _, start, size := parseDeviceInfo(name); start < 0 || size < 0 {
			t.Errorf("got range %d+%d", start, size)
		}
		if e := escape(name); !utf8.ValidString(e) || strings.ContainsFunc(e, unicode.IsControl) {
			t.Errorf("escaped as %q", e)
		}
		name = strings.ReplaceAll(name, "/", "")
		got, complete, err := parseListing(name+" d/ \n", "7            20260101000000 "+name+"\nDIR          20260101000000 d/\n\n")
		if err != nil && strings.Contains(name, "\n") {
			return
		}
		if !complete || len(got) != 2 || got[0].name != name || got[0].size != 7 || !got[1].dir {
			t.Errorf("got %+v, %v, %v", got, complete, err)
		}
	})
}
