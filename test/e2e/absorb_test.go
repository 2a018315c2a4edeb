package e2e_test

import (
	"context"
	"encoding/pem"
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"golang.org/x/crypto/ssh"

	"github.com/argon-cluster/argon/internal/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var absorbs = flag.Bool("absorb", false, "TestDebian's machine is absorbed as if it were an old host, too: that takes emulated processors some minutes")

// A host's disk becomes that of a machine. The host is this one, and the disk that of the tiny guest.
func TestImportOfHost(t *testing.T) {
	t.Parallel()
	c := harness.Up(t, devcluster.Options{Servers: 2})
	s := c.S(1)
	host := []string{"machine", "import", machine, "--ssh", "HOST=this", "--ssh-command", "env", "--disk", harness.TinyImage(t), "--replicas", "2"}
	c.Argon(s, host...)
	c.Healthy(s, machine)
	if err := c.ArgonFails(s, "machine", "import", machine, "--ssh", "HOST=this", "--ssh-command", "env", "--disk", "/nowhere"); !strings.Contains(err, "can't be read") {
		t.Errorf("a disk that is not there: %s", err)
	}
	c.Argon(s, "volume", "create", "mine", "--size", "1MiB")
	small := filepath.Join(t.TempDir(), "small")
	must(t, os.WriteFile(small, make([]byte, 1<<20), 0o600))
	for name, want := range map[string]string{"mine": "would be overwritten", machine: "to which it was copied"} {
		if err := c.ArgonFails(s, "machine", "import", name, "--ssh", "HOST=this", "--ssh-command", "env", "--disk", small); !strings.Contains(err, want) {
			t.Errorf("into somebody's volume, or from a disk that has shrunk: %s", err)
		}
	}
	c.Argon(s, append(host, "--last", "--stop", "sync", "--hardware", "virtio", "--memory", "128MiB", "--networks", "1", "--publish", "8080:80")...)
	c.Argon(s, "machine", "start", machine)
	c.Running(s, machine)
	counts(c, c.Watch(port, c.Servers()...), 3)
}

// isAbsorbed: the Debian plays an old host, whose disk is copied while its PostgreSQL commits, and once more
// when that has stopped. The machine that comes of it has every transaction that was confirmed.
func (d *debian) isAbsorbed(t *testing.T) {
	other, db := d.through(), d.db
	block, err := ssh.MarshalPrivateKey(d.root.secret, "")
	must(t, err)
	key := filepath.Join(t.TempDir(), "key")
	must(t, os.WriteFile(key, pem.EncodeToMemory(block), 0o600))
	host, port, err := net.SplitHostPort(d.user.address)
	must(t, err)
	command := fmt.Sprintf("%sssh -p %s -i %s -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR", d.c.Outside(), port, key)
	absorb := func(more ...string) {
		t.Helper()
		args := append([]string{"machine", "import", "new", "--ssh", "root@" + host, "--ssh-command", command, "--disk", "/dev/vda", "--replicas", "1"}, more...)
		cmd := other.Command(t.Context(), args...)
		said, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, said)
		}
		t.Logf("%s", strings.TrimSpace(string(said)))
	}
	stop := db.write()
	before := db.confirmed.Load()
	absorb()
	if db.confirmed.Load() == before {
		t.Error("nothing was committed while the disk was copied")
	}
	stop()
	absorb("--last", "--stop", "systemctl stop postgresql && sync && echo u >/proc/sysrq-trigger && sleep 1",
		"--memory", "512MiB", "--cpus", "2", "--networks", "1", "--publish", "5433:5432")
	d.c.Argon(other, "machine", "stop", "db", "--force")
	d.c.Argon(other, "machine", "start", "new")
	db.url = fmt.Sprintf("postgres://argon@%s/argon?sslmode=disable", net.JoinHostPort(other.Address, "5433"))
	last := db.confirmed.Load()
	db.until("all that was confirmed is in the new machine", func(ctx context.Context, conn *pgx.Conn) error {
		var count, highest int64
		if err := conn.QueryRow(ctx, "SELECT count(*), coalesce(max(n), 0) FROM t").Scan(&count, &highest); err != nil {
			return err
		}
		if count != highest || highest < last || highest > last+1 {
			t.Fatalf("%d transactions were confirmed; %d are there, the highest is %d", last, count, highest)
		}
		return nil
	})
	d.consistent(t)
}
