package app

import (
	"errors"
	"os"
	"os/exec"
)

// ProcessPrefix begins the ids of the processes that copies of programs are, among all that the guard
// has.
const ProcessPrefix = "copy-"

// Possible says why this server can't run copies of programs.
func Possible() error {
	if os.Geteuid() != 0 {
		return errors.New("it does not run as root")
	}
	if _, err := exec.LookPath("runc"); err != nil {
		return errors.New("runc is not installed")
	}
	if _, err := exec.LookPath("mkfs.ext4"); err != nil {
		return errors.New("mkfs.ext4 is not installed (package e2fsprogs)")
	}
	return nil
}
