package host

import (
	"fmt"
	"os"
	"strings"

	"github.com/argon-cluster/argon/internal/host/procstat"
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
	stat, err := procstat.Read(pid)
	if err != nil {
		return "", fmt.Errorf("read start time of process %d: %w", pid, err)
	}
	return fmt.Sprintf("%s/%d/%d", boot, pid, stat.StartTime), nil
}
