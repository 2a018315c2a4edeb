package cephcli

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/google/uuid"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// By default, a client accepts a monitor that has no key. An impostor can run such a monitor.
func TestClientRefusesAMonitorWithoutAKey(t *testing.T) {
	if _, err := exec.LookPath("ceph-mon"); err != nil {
		t.Skip("needs the package ceph-mon")
	}
	runtime.LockOSThread() // See Command.
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	dir, fsid, address := t.TempDir(), uuid.NewString(), fmt.Sprintf("127.253.%d.%d", rand.N(256), 1+rand.N(254))
	keyless := &Client{Conf: filepath.Join(dir, "keyless.conf"), User: "admin"}
	conf := fmt.Appendf(nil, keylessConf, fsid, address, dir)
	if err := os.WriteFile(keyless.Conf, conf, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := keyless.Run(ctx, "ceph-mon", "--mkfs"); err != nil {
		t.Fatal(err)
	}
	monitor := keyless.Command(ctx, "ceph-mon", "-f")
	if err := monitor.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { cancel(); _ = monitor.Wait() }()
	if _, err := keyless.Run(ctx, "ceph", "fsid"); err != nil {
		t.Fatal(err)
	}
	const key = "AQAAAAAAAAAAABAAAAAAAAAAAAAAAAAAAAAAAA=="
	c, err := New(filepath.Join(dir, "ceph.conf"), &argonv1.CephConnection{Fsid: fsid, Monitors: address, User: "admin"}, key)
	if err != nil {
		t.Fatal(err)
	}
	if out, err := c.Run(ctx, "ceph", "fsid"); !errors.Is(err, syscall.EACCES) {
		t.Errorf("got %q, %v", out, err)
	}
}

const keylessConf = `[global]
fsid = %s
mon_host = [v2:%s:3300]
public_addrv = [v2:%[2]s:3300]
mon_data = %s/mon
mon_data_avail_crit = 0
auth_cluster_required = none
auth_service_required = none
auth_client_required = none
admin_socket = ""
log_file = ""
mon_cluster_log_to_file = false
`
