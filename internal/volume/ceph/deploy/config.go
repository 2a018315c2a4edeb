// Package deploy bootstraps a Ceph cluster from the distribution's packages. A Node prepares the
// daemons of one server and lists the processes to run, and an Admin configures the cluster through
// its monitors. Every step is idempotent, and can be repeated after an interruption.
//
// The decision where daemons run belongs to package controller/cephstore, and running them to the
// supervisor.
package deploy

import (
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

// The names that a deployed cluster uses.
const (
	User       = "argon"
	Pool       = "rbd"
	FileSystem = "shares"

	metadataPool = "shares-metadata"
	dataPool     = "shares-data"
)

// Packages names the Debian packages that a server needs to run Ceph's daemons.
const Packages = "ceph-mon, ceph-mgr, ceph-osd and ceph-mds"

// Available reports whether the programs that this package runs are installed.
func Available() bool {
	for _, program := range []string{"ceph", "monmaptool", "ceph-mon", "ceph-mgr", "ceph-osd", "ceph-mds"} {
		if _, err := exec.LookPath(program); err != nil {
			return false
		}
	}
	return true
}

// MonHost returns the value of Ceph's mon_host option for monitors at the given IP addresses.
func MonHost(addresses ...string) string {
	var vectors []string
	for _, a := range addresses {
		vectors = append(vectors, fmt.Sprintf("[v2:%s]", net.JoinHostPort(a, strconv.Itoa(cephrecord.MonitorPort))))
	}
	return strings.Join(vectors, ",")
}

// NewKey returns a random CephX key, in the encoding of CryptoKey in Ceph's src/auth/Crypto.h.
func NewKey() string {
	const typeAES, headerBytes, secretBytes = 1, 12, 16
	key := make([]byte, headerBytes+secretBytes)
	binary.LittleEndian.PutUint16(key, typeAES) // The creation time follows, and stays zero.
	binary.LittleEndian.PutUint16(key[headerBytes-2:], secretBytes)
	rand.Read(key[headerBytes:])
	return base64.StdEncoding.EncodeToString(key)
}

// config returns the ceph.conf of the node's daemons.
func (n Node) config(modulePath string) []byte {
	ipv6 := strings.Contains(n.Address, ":")
	return fmt.Appendf(nil, `# Argon overwrites this file. Set other options with "ceph config set".
[global]
fsid = %s
mon_host = %s
public_addr = %s
cluster_addr = %[3]s
ms_bind_ipv4 = %t
ms_bind_ipv6 = %t
ms_bind_port_min = %d
ms_bind_port_max = %d
run_dir = %s
crash_dir = %s/crash
crush_location = %s
mgr_module_path = %s
%s
# A new monitor ignores ms_bind_msgr1, and would also listen for the legacy protocol.
[mon]
public_addrv = %s
`, n.FSID, n.Monitors, n.Address, !ipv6, ipv6, cephrecord.FirstDaemonPort, cephrecord.LastDaemonPort, n.RunDir, n.Dir,
		strings.Join(append(n.Location.parents(), "host="+n.Location.Host), " "), modulePath,
		classDirOption()+cephcli.CommonOptions+fixedOptions, MonHost(n.Address))
}

// classDirOption returns the line that locates the OSDs' plugins, which RBD needs, or "" to keep the
// default. Debian 13's default is a relative path.
func classDirOption() string {
	if found, _ := filepath.Glob("/usr/lib/*/rados-classes"); len(found) == 1 {
		return "osd_class_dir = " + found[0] + "\n"
	}
	return ""
}

const fixedOptions = `admin_socket = $run_dir/$name.asok
mon_cluster_log_to_file = false
auth_allow_insecure_global_id_reclaim = false
mon_allow_pool_size_one = true
mon_warn_on_pool_no_redundancy = false

# The monitors share a file system with volumes and images, so the default of 30 % warns too early.
mon_data_avail_warn = 5
mon_data_avail_crit = 1

# All traffic is encrypted. The legacy protocol cannot be.
ms_mon_cluster_mode = secure
ms_mon_service_mode = secure
ms_cluster_mode = secure
ms_service_mode = secure
ms_client_mode = secure
ms_bind_msgr1 = false

# An evicted CephFS client stays blocklisted for ten years, like a fenced RBD client.
mon_osd_blocklist_default_expire = 315360000

# The monitors notice a lost member after two leases, and then hold an election. The defaults add up
# to 15 s, during which no OSD can be marked down and no client can be blocklisted.
mon_lease = 1.5
mon_election_timeout = 1
paxos_propose_interval = 0.1

# A daemon that returns waits until its peers try to connect again, by default for up to 15 s. A second
# failure in that time would cost the monitors their quorum.
ms_max_backoff = 1

# Daemons do not back off while they search for a monitor.
mon_client_hunt_interval_max_multiple = 1

# Peering waits for the read leases of a lost OSD. This ratio shortens them from 16 s to 4 s.
osd_pool_default_read_lease_ratio = 0.2

# A metadata change is acknowledged only once it is durable, because its client may fail together
# with the MDS.
mds_early_reply = false

# Some operations wait for the journal flush at the MDS's next tick, by default for up to 5 s. One is
# the first lookup of a file that another client has linked and unlinked, as Git does for every object.
mds_tick_interval = 0.25

# The volumes module is always on. The manager imports even inactive modules unless they are listed here.
mgr_initial_modules = ""
mgr_disabled_modules = alerts,influx,insights,iostat,localpool,mirroring,nfs,osd_perf_query,osd_support,restful,selftest,snap_schedule,stats,telegraf,test_orchestrator,zabbix
`
