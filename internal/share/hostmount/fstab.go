package hostmount

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/renameio/v2"
)

const (
	fstabPath = "/etc/fstab"
	// fstabType makes mount(8) run the helper at helperPath.
	fstabType  = "argon"
	helperPath = "/sbin/mount." + fstabType
	// fstabOptions make systemd wait for Argon at boot, and stop the mount's users first at shutdown.
	fstabOptions = "_netdev,nofail,x-systemd.after=argon.service,x-systemd.mount-timeout=5min"
)

// helper is the script that mount(8) runs. Argon restores its mounts itself, so the script only waits.
const helper = `#!/bin/sh
# Waits until Argon has mounted a share. Installed by "argon share mount --fstab".
for _ in $(seq 300); do
	grep -qF " $2 " /proc/self/mounts && exit
	sleep 1
done
echo "share $1 is not mounted at $2: see 'argon share show $1'" >&2
exit 32
`

// AddToFstab lists a share's mount in fstab(5), so that systemd units can depend on it.
func AddToFstab(name, path string) error {
	if err := renameio.WriteFile(helperPath, []byte(helper), 0o755); err != nil {
		return fmt.Errorf("install the mount helper: %w", err)
	}
	return editFstab(func(table string) (string, error) { return withEntry(table, name, path) })
}

// RemoveFromFstab removes the entry that AddToFstab added, if there is one.
func RemoveFromFstab(name, path string) error {
	return editFstab(func(table string) (string, error) { return withoutEntry(table, name, path), nil })
}

func editFstab(edit func(string) (string, error)) error {
	old, err := os.ReadFile(fstabPath)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	table, err := edit(string(old))
	if err != nil || table == string(old) {
		return err
	}
	return renameio.WriteFile(fstabPath, []byte(table), 0o644)
}

func withEntry(table, name, path string) (string, error) {
	table = withoutEntry(table, name, path)
	for line := range strings.Lines(table) {
		if f := strings.Fields(line); len(f) > 1 && !strings.HasPrefix(f[0], "#") && filepath.Clean(f[1]) == path {
			return "", fmt.Errorf("%s already has an entry for %s", fstabPath, path)
		}
	}
	if table != "" && !strings.HasSuffix(table, "\n") {
		table += "\n"
	}
	return table + fmt.Sprintln(name, path, fstabType, fstabOptions, 0, 0), nil
}

func withoutEntry(table, name, path string) string {
	return strings.Join(slices.DeleteFunc(slices.Collect(strings.Lines(table)), func(line string) bool {
		f := strings.Fields(line)
		return len(f) > 2 && f[0] == name && f[1] == path && f[2] == fstabType
	}), "")
}
