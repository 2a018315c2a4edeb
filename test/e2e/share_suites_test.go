package e2e_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// shareKinds lists the kinds of share that TestShareSuites covers. The prepare function sets up the
// share's store, and returns additional flags for `argon share create`.
var shareKinds = []struct {
	name    string
	prepare func(*harness.Cluster) []string
}{
	{"mirror", func(*harness.Cluster) []string { return []string{"--replicas", "3"} }},
}

// shareSuites lists tests that get two clients, whose working directory is on the same share.
var shareSuites = []struct {
	name string
	run  func(a, b *shareClient)
}{
	{"idle lock holder", holdLocksWhileIdle},
	{"fio", verifyWithFio},
	{"git", cloneWithGit},
	{"sqlite", commitWithSQLite},
	{"stress-ng", runStressors},
}

// TestShareSuites runs third-party software that verifies its own results on each kind of share.
func TestShareSuites(t *testing.T) {
	harness.NeedRoot(t)
	image := harness.ShareClientImage(t)
	for _, kind := range shareKinds {
		t.Run(kind.name, func(t *testing.T) {
			c := harness.Up(t, devcluster.Options{Servers: 3, Netns: true})
			s := c.S(1)
			c.Argon(s, "image", "import", "debian", image)
			c.Argon(s, append([]string{"share", "create", "home", "--size", "1GiB"}, kind.prepare(c)...)...)
			for _, name := range []string{"a", "b"} {
				c.Argon(s, "machine", "create", name, "--image", "debian", "--memory", "512MiB", "--replicas", "1", "--on", s.Name, "--share", "home:/mnt/home")
			}
			for i, suite := range shareSuites {
				t.Run(suite.name, func(t *testing.T) {
					a, b := newShareClient(c.For(t), s, "a"), newShareClient(c.For(t), s, "b")
					for _, k := range []*shareClient{a, b} {
						if !k.succeeds("mountpoint /mnt/home") {
							k.mount(shareView(k.c, s, "home"))
						}
						k.must(fmt.Sprintf("mkdir -p /mnt/home/%d && cd /mnt/home/%[1]d", i))
					}
					suite.run(a, b)
				})
			}
			// Only NFS 4.2 sends fallocate(2), SEEK_HOLE and copy_file_range(2) to the file server.
			t.Run("stress-ng with the newest version", func(t *testing.T) {
				b := newShareClient(c.For(t), s, "b")
				b.mountNewest(shareView(b.c, s, "home"), "/mnt/newest")
				b.must("mkdir /mnt/newest/newest && cd /mnt/newest/newest")
				runStressors(b, nil)
			})
		})
	}
}

// concurrently runs a command on both clients at once, and fails the test unless both succeed.
func concurrently(a, b *shareClient, command string) {
	a.c.T.Helper()
	a.must("{ (" + command + ") & }")
	b.must(command)
	a.must("wait $!")
}

// holdLocksWhileIdle checks that a client which rarely writes keeps its lease. The pauses vary, so
// that the writes fall into different phases of the client's renewal timer. A write fails with EIO
// if the lock was lost.
func holdLocksWhileIdle(a, b *shareClient) {
	concurrently(a, b, `(flock 3 && for s in 9 10 11 12 13 14; do sleep $s; echo $s | dd conv=fsync >&3 || exit; done) 3>$(hostname)`)
}

// verifyWithFio has each client write one half of a file, and then verify the other client's half.
func verifyWithFio(a, b *shareClient) {
	const fio = "fio --name=half --filename=file --size=16M --rw=randwrite --bsrange=4k-128k --verify=crc32c --verify_state_save=0 --end_fsync=1"
	a.must("truncate -s 32M file && own=0 other=16M")
	b.must("own=16M other=0")
	concurrently(a, b, fio+" --offset=$own")
	concurrently(a, b, fio+" --offset=$other --verify_only --direct=1")
}

// cloneWithGit has each client check a repository that the other client wrote.
func cloneWithGit(a, b *shareClient) {
	a.must("cp -r /usr/share/perl/5.*.*/Test2 origin && git init -q origin && git -C origin add .")
	a.must("git -C origin -c user.name=a -c user.email=a@example.com commit -qm import")
	b.must("git -C origin fsck --strict && git clone -q --no-local origin clone")
	a.must("git -C clone fsck --strict && diff -r -x .git origin clone")
}

// commitWithSQLite has both clients increment one counter, with each kind of rollback journal.
func commitWithSQLite(a, b *shareClient) {
	const (
		sqlite    = "sqlite3 -bail -cmd '.timeout 300000' db"
		increment = "BEGIN IMMEDIATE; INSERT INTO t SELECT count(*), randomblob(3000) FROM t; COMMIT;"
	)
	a.must(sqlite + " 'CREATE TABLE t (n INTEGER PRIMARY KEY, data)'")
	for _, mode := range []string{"DELETE", "TRUNCATE", "PERSIST"} {
		concurrently(a, b, fmt.Sprintf("(echo 'PRAGMA journal_mode=%s;'; for i in $(seq 40); do echo '%s'; sleep 0.1; done) | %s", mode, increment, sqlite))
	}
	concurrently(a, b, "test $("+sqlite+" 'SELECT integrity_check || (SELECT count(*) FROM t) FROM pragma_integrity_check') = ok240")
}

// stressors lists the file system stressors of stress-ng that use the working directory and need
// only features that NFS has.
const stressors = `access chdir chmod chown copy-file dentry dir dirdeep dirmany fallocate fcntl filename flock fpunch
	hdd iomix link locka lockf lockofd open rename seek symlink sync-file touch utime`

func runStressors(a, _ *shareClient) {
	const sizes = "--chdir-dirs 64 --dir-dirs 64 --dentries 64 --copy-file-bytes 128M --fallocate-bytes 16M --hdd-bytes 16M --iomix-bytes 16M --sync-file-bytes 16M --seek-size 16M"
	for name := range strings.FieldsSeq(stressors) {
		if seen := len(a.Output()); !a.succeeds("stress-ng --verify --timeout 2 --" + name + " 1 " + sizes) {
			a.c.T.Errorf("stressor %s failed:\n%s", name, a.Output()[seen:])
		}
	}
}
