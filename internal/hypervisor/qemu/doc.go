// Package qemu runs guests with QEMU.
//
// What lives here: QEMU's command line, its monitor (qmp/), the guests' serial
// consoles, screens and agents (qga/), and finding out what accelerates them. What must not: which guests
// should run (agent/), and being their parent process (runtime/): that is the
// guard's, so that guests go on when the daemon ends.
//
// A guest's directory has
//
//	qmp.sock      QEMU's monitor; one client at a time
//	console.sock  the serial port; one client at a time, which serves many
//	console.log   what the guest printed last
//	agent.sock    the guest agent's channel; one client at a time
//	vnc.sock      the screen, as VNC
//	vars.fd       what UEFI firmware keeps; new at each start
//	qemu.log      what QEMU itself says
package qemu

import (
	"io"
	"os"
	"path/filepath"

	"github.com/argon-cluster/argon/internal/host/nofollow"
)

func monitorSocket(dir string) string { return filepath.Join(dir, "qmp.sock") }
func consoleSocket(dir string) string { return filepath.Join(dir, "console.sock") }

// ConsoleLog reads what the guest with this directory printed last, which whoever
// runs as its user may have put there.
func ConsoleLog(dir string) ([]byte, error) { return readOwn(consoleLog(dir)) }

func consoleLog(dir string) string    { return filepath.Join(dir, "console.log") }
func agentSocket(dir string) string   { return filepath.Join(dir, "agent.sock") }
func displaySocket(dir string) string { return filepath.Join(dir, "vnc.sock") }
func screenFile(dir string) string    { return filepath.Join(dir, "screen") }
func varsFile(dir string) string      { return filepath.Join(dir, "vars.fd") }
func ownLog(dir string) string        { return filepath.Join(dir, "qemu.log") }

// openOwn opens a file in a guest's directory, which the guest may have tampered
// with: not what a link leads to, and without waiting for a pipe's other end.
func openOwn(path string, flags int) (*os.File, error) {
	return nofollow.OpenFile(path, flags, 0)
}

// mostRead bounds what is read of a file in a guest's directory, in bytes.
const mostRead = 16 << 20

func readOwn(path string) ([]byte, error) {
	f, err := openOwn(path, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, mostRead))
}
