package fileserver

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/libdir"
	"github.com/argon-cluster/argon/internal/share"
)

const (
	ganeshaPath = "/usr/bin/ganesha.nfsd"
	configPath  = "/etc/ganesha.conf"

	// leaseSeconds is the NFS lease time. A client that is silent for longer loses its locks. An idle
	// Linux client can be silent for 5 s plus a third of the lease (fs/nfs/nfs4renewd.c), and
	// Ganesha's clock can expire a lease 1 s early, so a lease below 10 s is unsafe.
	leaseSeconds = 11
	// graceSeconds is how long a restarted Ganesha waits for clients to reclaim their locks. The
	// grace period ends earlier once every recorded client has done so, so a generous value costs
	// time only if a client has disappeared.
	graceSeconds = 20
	// cacheEntries bounds Ganesha's metadata cache, and with it Ganesha's memory.
	cacheEntries = 25_000
)

// Available reports whether NFS-Ganesha, its VFS backend and mkfs.xfs are installed on this host.
func Available() bool {
	_, err := os.Stat(ganeshaPath)
	if err == nil {
		_, err = exec.LookPath("mkfs.xfs")
	}
	return err == nil && pluginDir() != ""
}

// pluginDir returns the directory that holds Ganesha's VFS backend, or "" if it is not installed.
func pluginDir() string {
	if plugin := libdir.Find("ganesha/libfsalvfs.so"); plugin != "" {
		return filepath.Dir(plugin)
	}
	return ""
}

// HostPaths returns the host's files and directories that Ganesha needs in its container.
func HostPaths() (paths []string) {
	for _, p := range []string{"/usr", "/lib", "/lib64", "/etc/netconfig"} {
		if _, err := os.Stat(p); err == nil {
			paths = append(paths, p)
		}
	}
	return paths
}

// ganeshaRelease returns the output of ganesha.nfsd -v.
func ganeshaRelease(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	out, err := exec.CommandContext(ctx, ganeshaPath, "-v").Output()
	if err != nil {
		return "", fmt.Errorf("read the version of NFS-Ganesha: %w", err)
	}
	return string(out), nil
}

// minorVersions returns the minor versions of NFS 4 that a release of Ganesha serves correctly. Over NFS 4.2, current
// kernels read with READ_PLUS, and get zeros instead of data from a Ganesha before 6.2. See
// https://github.com/nfs-ganesha/nfs-ganesha/issues/1188.
func minorVersions(release string) string {
	var major, minor int
	_, _ = fmt.Sscanf(release, "NFS-Ganesha Release = V%d.%d", &major, &minor) // An unknown release counts as old.
	if major > 6 || major == 6 && minor >= 2 {
		return "1, 2"
	}
	return "1"
}

// ganeshaConfig returns the contents of Ganesha's configuration file; see ganesha-config(8).
func ganeshaConfig(e share.Export, files backend, release string) string {
	squash := "No_Root_Squash"
	if e.RootSquash {
		squash = "Root_Squash"
	}
	var clients strings.Builder
	for _, c := range e.Clients {
		access := "RW"
		switch {
		case c.Denied:
			access = "None"
		case c.ReadOnly:
			access = "RO"
		}
		fmt.Fprintf(&clients, "\tCLIENT { Clients = %s; Protocols = 4; Access_Type = %s; }\n", ganeshaPrefix(c.Prefix), access)
	}
	return files.blocks + fmt.Sprintf(configTemplate, share.Port, pluginDir(), minorVersions(release), leaseSeconds,
		graceSeconds, liveRecordsDir, cacheEntries, files.cache, files.export, squash, clients.String())
}

// ganeshaPrefix formats a prefix for a CLIENT block. Ganesha's parser rejects a prefix length of
// zero, and IPv6 prefix lengths of three digits, so such prefixes are written in another way.
func ganeshaPrefix(p netip.Prefix) string {
	switch {
	case p.IsSingleIP():
		return p.Addr().String()
	case p.Bits() == 0 && p.Addr().Is4():
		return "0.0.0.0/1, 128.0.0.0/1"
	case p.Bits() == 0:
		return "::/1, 8000::/1"
	}
	return p.String()
}

// In configTemplate, PrivilegedPort keeps a client's ordinary users from claiming another user's
// ID. Disabling NLM lets the grace period end early. The silenced log components only complain
// that D-Bus, Kerberos and rpcbind are missing. Ganesha 6 does not start without Chunks_LWMark and
// Allow_Set_Io_Flusher_Fail, and Ganesha 4 ignores both.
const configTemplate = `NFS_CORE_PARAM {
	NFS_Port = %d;
	Plugins_Dir = "%s";
	Protocols = 4;
	Enable_NLM = false;
	Enable_RQUOTA = false;
	Enable_UDP = false;
	Clustered = false;
	RPC_Ioq_ThrdMax = 64;
	Allow_Set_Io_Flusher_Fail = true;
}
NFSV4 {
	Minor_Versions = %s;
	Lease_Lifetime = %d;
	Grace_Period = %d;
	RecoveryBackend = fs;
	RecoveryRoot = "%s";
	Only_Numeric_Owners = true;
	UseGetpwnam = true;
}
NFS_KRB5 { Active_krb5 = false; }
MDCACHE { Entries_HWMark = %d; Chunks_HWMark = 500; Chunks_LWMark = 500; LRU_Run_Interval = 10; %s }
LOG { Components { STATE = EVENT; DBUS = FATAL; NFS_CB = FATAL; TIRPC = FATAL; DISPATCH = FATAL; } }
EXPORT {
	Export_Id = 1;
	%s
	Pseudo = "/";
	Protocols = 4;
	Transports = TCP;
	SecType = sys;
	PrivilegedPort = true;
	Access_Type = None;
	Squash = %s;
	Anonymous_Uid = 65534;
	Anonymous_Gid = 65534;
%s}
`

// ganesha is a running NFS-Ganesha process.
type ganesha struct {
	cmd *exec.Cmd
	// exited is closed when the process has exited.
	exited chan struct{}
}

// startGanesha starts Ganesha with the configuration at configPath. The caller must call kill.
func startGanesha(output io.Writer) (*ganesha, error) {
	// Ganesha finds the exported file system through /etc/mtab, which every container has. It tests for
	// open file description locks in /tmp, and does not use them if the test cannot run.
	if err := errors.Join(os.MkdirAll("/tmp", 0o700), os.MkdirAll("/var/run/ganesha", 0o700)); err != nil {
		return nil, fmt.Errorf("prepare the container for NFS-Ganesha: %w", err)
	}
	// Clients detect a restart, and resend uncommitted writes, because the epoch has changed. The
	// default epoch is the time in seconds, which two starts could share.
	epoch := strconv.Itoa(int(rand.Int32()))
	cmd := exec.Command(ganeshaPath, "-F", "-f", configPath, "-L", "STDERR", "-N", "NIV_WARN", "-p", "/etc/ganesha.pid", "-E", epoch)
	log, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start NFS-Ganesha: %w", err)
	}
	g := &ganesha{cmd: cmd, exited: make(chan struct{})}
	go func() {
		copyLog(output, log)
		_ = cmd.Wait() // the result is in cmd.ProcessState
		close(g.exited)
	}()
	return g, nil
}

// noise matches the log lines that Ganesha writes at every start or reload, regardless of the level.
var noise = regexp.MustCompile(` :LOG :NULL :|gssd_refresh_krb5_machine_credential|Missing RADOS URLs|` +
	`DIRECTORY_SERVICES|PR_SET_IO_FLUSHER due to EPERM|Unknown parameter \((Chunks_LWMark|Allow_Set_Io_Flusher_Fail)\)`)

// copyLog copies Ganesha's log to w, without noise, until r ends.
func copyLog(w io.Writer, r io.Reader) {
	for lines := bufio.NewReader(r); ; {
		line, err := lines.ReadBytes('\n')
		if !noise.Match(line) {
			_, _ = w.Write(line) // Ganesha must not block because its log cannot be written
		}
		if err != nil {
			return
		}
	}
}

// reload makes Ganesha reread its export.
func (g *ganesha) reload() error {
	if err := g.cmd.Process.Signal(unix.SIGHUP); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("reload NFS-Ganesha: %w", err)
	}
	return nil
}

// kill ends Ganesha and waits for it. It uses SIGKILL because an orderly shutdown removes the
// export while clients are still connected, and they could receive errors.
func (g *ganesha) kill() {
	_ = g.cmd.Process.Kill() // fails only if the process has exited
	<-g.exited
}
