// Package qemu runs guests with QEMU.
//
// It builds QEMU's command line, drives its monitor (qmp), gives access to each guest's serial
// console, display and guest agent (qga), and detects the available accelerator. The server's
// agent, not this package, decides which guests run. QEMU processes are children of the supervisor
// rather than of the daemon, so guests keep running when the daemon exits.
//
// A guest's directory contains:
//
//	qmp.sock      QMP monitor; one client at a time
//	console.sock  serial port; one client at a time, so the daemon multiplexes it
//	console.log   most recent console output
//	agent.sock    guest agent channel; one client at a time
//	vnc.sock      VNC display
//	vars.fd       UEFI variables of a guest without a firmware volume; recreated at each start
//	qemu.log      QEMU's own log
package qemu

import (
	"io"
	"os"
	"path/filepath"

	"github.com/argon-cluster/argon/internal/host/nofollow"
)

func monitorSocket(dir string) string { return filepath.Join(dir, "qmp.sock") }
func agentSocket(dir string) string   { return filepath.Join(dir, "agent.sock") }
func displaySocket(dir string) string { return filepath.Join(dir, "vnc.sock") }
func screenFile(dir string) string    { return filepath.Join(dir, "screen") }
func varsFile(dir string) string      { return filepath.Join(dir, "vars.fd") }
func qemuLogPath(dir string) string   { return filepath.Join(dir, "qemu.log") }

// maxLogBytes limits how much is read from QEMU's log.
const maxLogBytes = 16 << 20

// readUntrusted reads at most limit bytes of a file in a guest's directory, which the guest may have
// tampered with. It does not follow symlinks or block on a FIFO.
func readUntrusted(path string, limit int64) ([]byte, error) {
	f, err := nofollow.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, limit))
}
