package guestfiles

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/google/renameio/v2"

	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/hypervisor/serial"
)

// Dirs manages guest directories. It implements agent/machine.Dirs.
type Dirs struct {
	// Dir is the server's data directory, and RunDir its directory for sockets.
	Dir, RunDir string
}

// Guest returns the directory that holds a guest's sockets and temporary files.
func (d Dirs) Guest(guestID string) string { return filepath.Join(d.RunDir, "machines", guestID) }

// Container returns the directory that holds the containers and logs of an app instance.
func (d Dirs) Container(instanceID string) string {
	return filepath.Join(d.Dir, "containers", filepath.Base(instanceID))
}

func (d Dirs) consoles() string { return filepath.Join(d.Dir, "consoles") }

func (d Dirs) console(machineID string) string {
	return filepath.Join(d.consoles(), filepath.Base(machineID))
}

// Make implements agent/machine.Dirs.
func (d Dirs) Make(guestID string) (string, error) {
	dir := d.Guest(guestID)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", fmt.Errorf("create guest directory: %w", err)
	}
	// An interrupted start can leave the directory owned by the Unix user that the guest runs as.
	// Make the daemon the owner again, so that the guest's user cannot rename the files that the
	// daemon is about to write there.
	if err := errors.Join(os.Lchown(dir, os.Geteuid(), os.Getegid()), os.Chmod(dir, 0o700)); err != nil {
		return "", fmt.Errorf("reset owner and mode of guest directory: %w", err)
	}
	return dir, nil
}

// maxRetainedConsoleBytes is the amount of console output that is retained after a guest stops.
const maxRetainedConsoleBytes = 64 << 10

// Remove deletes a guest's directory and retains the tail of its console log. Errors are ignored: a
// failure to save the log, for example on a full disk, loses only the log.
func (d Dirs) Remove(guestID, machineID string) {
	dir := d.Guest(guestID)
	if log, err := serial.ReadLog(dir); err == nil && len(log) > 0 && os.MkdirAll(d.consoles(), 0o700) == nil {
		_ = renameio.WriteFile(d.console(machineID), log[max(0, len(log)-maxRetainedConsoleBytes):], 0o600)
	}
	_ = os.RemoveAll(dir)
}

// guests yields the ID of each guest that has a directory, and the ID of its machine.
func (d Dirs) guests(yield func(guestID, machineID string) bool) {
	entries, _ := os.ReadDir(d.Guest("")) // A missing directory has no guests.
	for _, e := range entries {
		if id, _, ok := machine.ParseGuestID(e.Name()); ok && !yield(e.Name(), id) {
			return
		}
	}
}

// Machines returns the ID of the machine of each guest directory.
func (d Dirs) Machines() (ids []string) {
	for _, id := range d.guests {
		ids = append(ids, id)
	}
	return ids
}

// Scan implements agent/machine.Dirs.
func (d Dirs) Scan(running []string) (ids []string) {
	for guestID, machineID := range d.guests {
		if !slices.Contains(running, guestID) {
			d.Remove(guestID, machineID)
		}
	}
	for _, dir := range []string{d.consoles(), filepath.Dir(d.Container("x"))} {
		entries, _ := os.ReadDir(dir)
		for _, e := range entries {
			if e.IsDir() || dir == d.consoles() {
				ids = append(ids, e.Name())
			}
		}
	}
	return ids
}

// Forget implements agent/machine.Dirs.
func (d Dirs) Forget(machineID string) {
	_ = os.Remove(d.console(machineID))
	_ = os.RemoveAll(d.Container(machineID))
}

// ConsoleLog returns the end of the console log of the machine's last guest on this server.
func (d Dirs) ConsoleLog(machineID string) ([]byte, error) { return os.ReadFile(d.console(machineID)) }
