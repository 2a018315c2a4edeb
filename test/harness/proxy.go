package harness

import (
	"net"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// ProxyPID returns the process ID of a server's proxy, or 0 if none is running.
func (c *Cluster) ProxyPID(s *devcluster.Server) (pid int) {
	conn, err := new(net.Dialer).DialContext(c.T.Context(), "unix", filepath.Join(s.Dir, "run", "proxy", "control.sock"))
	if err != nil {
		return 0
	}
	defer conn.Close()
	raw, _ := conn.(*net.UnixConn).SyscallConn()
	_ = raw.Control(func(fd uintptr) {
		if peer, err := unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED); err == nil {
			pid = int(peer.Pid)
		}
	})
	return pid
}
