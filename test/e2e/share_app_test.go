package e2e_test

import (
	_ "embed"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/test/harness"
)

//go:embed testdata/share-host.sh
var shareHostScript string

//go:embed testdata/app-shares.sh
var appSharesScript string

// shareHostModules lists the kernel modules of an emulated server that serves or mounts shares.
var shareHostModules = []string{
	"crc32c_generic", "xfs", "nfsv4", "veth", "bridge", "vxlan", "tun", "dummy", "sch_tbf", "sch_ingress", "cls_bpf",
	"nft_ct", "nft_chain_nat", "nft_nat", "nft_masq", "nft_limit", "nft_connlimit", "nft_hash", "nft_fib_inet",
	"nft_reject_inet", "nft_reject_bridge", "nft_meta_bridge", "nf_conntrack_bridge", "nf_conntrack_netlink",
}

// TestAppSharesOnDebian checks that app instances can use a share, and that a stopped share does
// not prevent their removal. It runs a single-server cluster on Debian's kernel, because containers
// use their host's NFS client, which the local kernel may lack.
func TestAppSharesOnDebian(t *testing.T) {
	t.Parallel()
	const backend = "/usr/lib/x86_64-linux-gnu/ganesha/libfsalvfs.so"
	if _, err := os.Stat(backend); err != nil {
		t.Skip("requires NFS-Ganesha (package nfs-ganesha-vfs)")
	}
	if _, err := exec.LookPath("mkfs.xfs"); err != nil {
		t.Skip("requires mkfs.xfs (package xfsprogs)")
	}
	host := harness.DebianHost{
		Programs: []string{
			harness.Binary(t), harness.StaticBinary(t, "dial", "./test/guest/dial"),
			"runc", "mkfs.ext4", "e2fsck", "resize2fs", "mkfs.xfs", "setpriv",
		},
		Files:   []string{"/usr/bin/ganesha.nfsd", backend, "/etc/netconfig", "/lib/x86_64-linux-gnu/libgcc_s.so.1"},
		Modules: shareHostModules,
		Timeout: 30 * time.Minute, RealTime: true,
	}
	t.Log(host.Run(t, shareHostScript+appSharesScript))
}

// joinShareHost adds an emulated server with Debian's kernel to a cluster, and waits until the server
// can run apps with shares. The server and its zone are named "debian".
func joinShareHost(c *harness.Cluster, host harness.DebianHost, roles string) {
	host.Programs = append(host.Programs, "runc", "e2fsck", "resize2fs")
	host.Modules = slices.Concat(shareHostModules, host.Modules)
	host.Join(c, "debian", "--roles", roles, "--zone", "debian")
	c.Eventually("server debian can run apps with shares", func() bool {
		status, _ := c.Status(c.S(1))
		return slices.ContainsFunc(status.GetServers(), func(v *argonv1.ServerView) bool {
			return v.GetAlive() && v.GetServer().GetMeta().GetName() == "debian" && record.HasCapability(v.GetServer(), record.CapNFSClient)
		})
	})
}
