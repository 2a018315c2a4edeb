package host

import (
	"bytes"
	"fmt"
	"os"
	"strings"
)

// BootID returns the kernel's boot ID.
func BootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("read boot ID: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// ProcessID returns an identifier for a process that, unlike its PID, is never reused, even after a
// reboot. It consists of the boot ID, the PID and the process's start time.
func ProcessID(pid int) (string, error) {
	boot, err := BootID()
	if err != nil {
		return "", err
	}
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return "", fmt.Errorf("read start time of process %d: %w", pid, err)
	}
	// The start time is field 22 in proc_pid_stat(5). Field 2, the command name, is in parentheses
	// and may contain spaces.
	const startTime = 22 - 3
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) <= startTime {
		return "", fmt.Errorf("read start time of process %d: too few fields in %q", pid, stat)
	}
	return fmt.Sprintf("%s/%d/%s", boot, pid, fields[startTime]), nil
}
