package e2e_test

import (
	"path/filepath"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/test/harness"
)

// cephClientHost describes an emulated host with the kernel's CephFS client and the ceph program.
func cephClientHost(t *testing.T) harness.DebianHost {
	const packages = "/usr/lib/python3/dist-packages/"
	host := harness.DebianHost{
		Programs: []string{"ceph"},
		Modules:  []string{"aes_generic", "cbc", "ctr", "ghash-generic", "gcm", "ceph"},
	}
	for _, pattern := range []string{
		"/usr/bin/python3", "/usr/lib/python3.*", packages + "rados*.so", packages + "cephfs*.so",
		packages + "ceph_*.py", packages + "prettytable*", packages + "wcwidth",
	} {
		paths, err := filepath.Glob(pattern)
		must(t, err)
		host.Files = append(host.Files, paths...)
	}
	return host
}

// TestCephShareOnDebian mounts a share with the kernel's CephFS client, which the local kernel may
// lack. The app "kernel" runs on an emulated server, and the app "local" on the server that runs Ceph.
func TestCephShareOnDebian(t *testing.T) {
	c := startCephShare(t, 1)
	c.argon("cluster set --lease 30s")
	c.argon("app run local " + shellImage(t) + " --stop-timeout 1s --share home:/data -- sleep 9999")
	joinShareHost(c.Cluster, cephClientHost(t), "vote,compute")
	c.argon("app run kernel --image local --zone debian --stop-timeout 1s --share home:/data --share home:/ro,ro -- sh -c",
		"exec 3>/data/lock; flock 3; echo started >>/data/starts; exec sleep 9999")

	t.Log("share files and locks")
	c.eventuallyIn("local", "grep started /data/starts")
	c.in("local", "if flock -n /data/lock true; then exit 1; fi; echo first >/data/file; chown 1000 /data/file")
	c.in("kernel", `grep ' /data ceph ' /proc/mounts; grep first /ro/file; test $(stat -c %u /data/file) = 1000
		touch /ro/new 2>&1 | grep Read-only; echo second | dd of=/data/file conv=fsync; ! mkdir /data/.snap/forged`)
	c.in("local", "grep second /data/file")

	t.Log("enforce the quota")
	c.in("kernel", "truncate -s 400M /data/sparse 2>&1 | grep -i 'quota exceeded'")

	t.Log("restart an instance whose client was evicted")
	c.ceph("tell mds.shares:0 session evict client_metadata.hostname=" + c.kernelClient())
	c.eventuallyIn("local", "test $(wc -l </data/starts) = 2")

	t.Log("remove an instance that has dirty pages while Ceph is unavailable")
	c.eventuallyIn("kernel", "grep second /data/file")
	c.ceph("osd pause")
	c.argon("app exec kernel -- sh -c", "(head -c 1048576 /dev/zero >>/data/file; sync) >/dev/null 2>&1 &")
	c.argon("app rm kernel --force --yes")
	c.ceph("osd unpause")
	c.eventuallyIn("local", "flock -n /data/lock true")
}

// kernelClient returns the host name of the CephFS sessions of the app "kernel".
func (c cephShare) kernelClient() string {
	res, err := client.Get[*argonv1.App](c.T.Context(), c.API(c.S(1)), "kernel")
	must(c.T, err)
	m := res.GetStatus().GetInstances()[0]
	return sharerecord.CephHostname(&catalogv1.Machine{Meta: m.GetMeta(), Assignment: &catalogv1.Assignment{Epoch: m.GetStatus().GetAssignedEpoch()}})
}
