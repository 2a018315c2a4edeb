package backup

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backup/backend/directory"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// offline is a repository in the working directory of a test.
type offline struct {
	*testing.T
	repo     *repo.Repository
	sequence uint64
}

func (o *offline) check(err error) {
	o.Helper()
	if err != nil {
		o.Fatal(err)
	}
}

func newOffline(t *testing.T) *offline {
	o, dir, key := &offline{T: t}, t.TempDir(), repo.NewKey()
	t.Chdir(dir)
	o.shell("mkdir repo; echo " + key.Encode() + " >key; echo " + repo.NewKey().Encode() + " >wrong")
	b, err := directory.Open(t.Context(), dir+"/repo")
	o.check(err)
	o.repo, err = repo.Create(t.Context(), b, key)
	o.check(err)
	t.Cleanup(func() { o.check(o.repo.Close()) })
	return o
}

func (o *offline) shell(script string) {
	o.Helper()
	if out, err := exec.Command("sh", "-exc", "PATH=$PATH:/usr/sbin; "+script).CombinedOutput(); err != nil {
		o.Fatalf("%v: %s", err, out)
	}
}

// add stores a backup of machine/web with a volume for each file, and returns the backup's ID.
func (o *offline) add(b *argonv1.Backup, files ...string) string {
	o.sequence++
	b.Sequence, b.Time = o.sequence, cmp.Or(b.Time, timestamppb.New(time.Unix(int64(o.sequence), 0)))
	b.Subject = cmp.Or(b.Subject, &argonv1.BackupSubject{Kind: "machine", Name: "web"})
	s, err := o.repo.Begin(o.Context(), fmt.Sprintf("%026d", o.sequence))
	o.check(err)
	defer s.Close(o.Context())
	w, err := s.NewWriter(o.Context(), repo.WriteOptions{})
	o.check(err)
	for _, name := range files {
		data, err := os.ReadFile(name)
		o.check(err)
		blob, err := w.WriteStream(o.Context(), bytes.NewReader(data))
		o.check(err)
		b.Items = append(b.Items, &argonv1.BackupItem{Type: record.ItemVolume, Name: name, Blob: blob})
	}
	o.check(w.Commit(o.Context(), b, &catalogv1.BackupDefinition{}))
	return b.GetId()
}

// want runs a command. Its output, followed by "error: " and its error if any, must match a pattern.
func (o *offline) want(line, pattern string) {
	o.Helper()
	var out bytes.Buffer
	sess := &session.Session{In: strings.NewReader("no\n"), Out: output.Escaper{W: &out}, Err: &out, Now: time.Now}
	cmd := NewCommand(sess)
	cmd.PersistentFlags().StringVar(&sess.Project, "project", "", "")
	cmd.SilenceErrors, cmd.SilenceUsage = true, true
	cmd.SetArgs(slices.Insert(strings.Fields(line), 1, "--repository=repo", "--key-file=key"))
	err := cmd.ExecuteContext(o.Context())
	if err != nil {
		fmt.Fprint(&out, "error: ", err)
	}
	if !regexp.MustCompile("(?s)"+pattern).Match(out.Bytes()) || (err != nil) != strings.Contains(pattern, "error: ") {
		o.Errorf("%s: got %q, want %q", line, &out, pattern)
	}
}

func TestOfflineFiles(t *testing.T) {
	o := newOffline(t)
	o.shell(`mkdir -p t/etc; printf 'a\033b' >t/etc/fstab; mkfs.ext4 -q -d t root 4M; mkfs.ext4 -q data 4M`)
	first, latest := o.add(&argonv1.Backup{}, "root"), o.add(&argonv1.Backup{}, "root", "data")
	shop := o.add(&argonv1.Backup{Subject: &argonv1.BackupSubject{Kind: "machine", Name: "web", Project: "shop"}})
	o.want("ls", first+".*"+latest+".*"+shop)
	o.want("ls --key-file wrong", "error: .*does not match")
	o.want("ls --target x", "error: --target cannot")
	o.want("show machine/web", latest)
	o.want("show machine/web --project shop", shop)
	o.want("show machine/db", "error: .*not found")
	o.want("files "+first, "etc/\n")
	o.want("files machine/web", "data\nroot\n")
	o.want("files machine/web /", "error: .*data, root with --file-system")
	o.want("files machine/web --file-system root", "etc/\n")
	o.want("extract machine/web /etc/fstab", "^a\x1bb$")
	o.want("extract machine/web /etc/fstab out", "out: 3")
	o.want("extract machine/web /etc out", "error: .*--force")
	o.want("extract machine/web /etc out --force", "out: ")
	o.want("extract machine/web /missing out --force", "error: .*not exist")
	o.want("extract machine/web /etc t --force", "error: .*not a regular file")
	o.shell("tar -xf out; diff -r etc t/etc")
	o.want("export machine/web image", "error: .*--volume: root, data")
}

func TestExport(t *testing.T) {
	o := newOffline(t)
	o.shell("dd if=/dev/urandom of=disk bs=1M seek=2 count=1; truncate -s 20M disk; yes | head -c 4096 >>disk")
	id := o.add(&argonv1.Backup{}, "disk")
	o.want("export machine/web raw", "raw: ")
	o.want("export machine/web a:b.qcow2 --volume disk", "qcow2: ")
	o.want("export machine/web x --format vmdk", "error: invalid --format")
	o.shell("cmp disk raw; qemu-img compare -F qcow2 disk ./a:b.qcow2; qemu-img check ./a:b.qcow2; test $(du -ck raw *.qcow2 | tail -1 | cut -f1) -lt 4096")
	o.want("verify", "1 backup checked, 0 damaged")
	t.Run("out of space", func(t *testing.T) {
		if os.Geteuid() != 0 {
			t.Skip("needs root")
		}
		o := &offline{T: t}
		o.shell("mkdir full; mount -t tmpfs -o size=512k none full")
		defer o.shell("umount full")
		o.want("export machine/web full/x", "error: not enough free space in full")
		o.want("export machine/web full/x --format qcow2", "error: not enough free space in full")
		o.shell(`test -z "$(ls -A full)"`)
	})
	o.shell("find repo -type f -size +900k -delete")
	o.want("verify machine/web", id+".*error: 1 backup checked, 1 damaged")
	o.want("export machine/web raw --force", "error: .*--allow-damage")
	o.want("export machine/web rest --allow-damage", "zeros: bytes 2097152-3145727\n")
	o.shell("cmp disk raw; dd if=/dev/zero of=disk bs=1M seek=2 count=1 conv=notrunc; cmp disk rest")
}

func TestOfflinePrune(t *testing.T) {
	o := newOffline(t)
	add := func(b *argonv1.Backup) string {
		o.check(os.WriteFile("disk", []byte(rand.Text()), 0o600))
		return o.add(b, "disk")
	}
	manual, _ := add(&argonv1.Backup{}), add(&argonv1.Backup{})
	add(&argonv1.Backup{Policy: "weekly"})
	locked := add(&argonv1.Backup{Policy: "nightly", LockedUntil: timestamppb.New(time.Now().Add(time.Hour))})
	old := add(&argonv1.Backup{Policy: "nightly"})
	recent := add(&argonv1.Backup{Policy: "nightly", Time: timestamppb.Now()})
	add(&argonv1.Backup{Policy: "nightly"})
	o.want("prune", "removed 0 backups")
	o.want("prune --keep-last 0", "error: specify a retention rule")
	o.want("prune --keep-last 1 --policy typo", "error: policy typo has no backups")
	o.want("prune --keep-last 1 --policy weekly", "removed 0 backups")
	o.want("prune --keep-last 1 --dry-run", old+".*"+recent+".*would remove 2 backups")
	o.want("prune --keep-within 1d", old+".*removed 1 backup and freed [1-9]")
	o.want("rm --yes "+manual+" "+locked, "error: .*Object Lock")
	o.want("rm --yes machine/web", "error: invalid backup ID")
	o.want("rm "+manual, "error: not confirmed")
	o.want("rm --yes "+manual, manual+" removed")
	o.want("verify", "5 backups checked, 0 damaged")
}
