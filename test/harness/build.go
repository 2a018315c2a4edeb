package harness

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// Make runs the commands that build a file or directory, in order, while holding a lock on that
// output. The lock is needed because tests run in parallel, within and across processes, and share
// the build/ directory. On a fresh checkout, several of them would otherwise build the same output
// at once.
func Make(output string, commands ...*exec.Cmd) error {
	if err := os.MkdirAll(filepath.Dir(output), 0o755); err != nil {
		return err
	}
	lock, err := os.Create(output + ".lock")
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", lock.Name(), err)
	}
	for _, cmd := range commands {
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("make %s: %s: %w\n%s", output, cmd, err, out)
		}
	}
	return nil
}
