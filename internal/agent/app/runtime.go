package app

import (
	"errors"
	"os"
	"os/exec"
)

// ProcessPrefix is the prefix that distinguishes the process IDs of app instances from the
// supervisor's other processes.
const ProcessPrefix = "copy-"

// CheckSupported returns an error if this server cannot run app instances.
func CheckSupported() error {
	if os.Geteuid() != 0 {
		return errors.New("the daemon is not running as root")
	}
	if _, err := exec.LookPath("runc"); err != nil {
		return errors.New("runc is not installed")
	}
	if _, err := exec.LookPath("mkfs.ext4"); err != nil {
		return errors.New("mkfs.ext4 is not installed (package e2fsprogs)")
	}
	return nil
}
