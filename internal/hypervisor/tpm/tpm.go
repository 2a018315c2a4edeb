// Package tpm provides a guest with a TPM 2.0 whose state is stored on a volume
// (docs/decisions/0054).
//
// A proxy sits between the hypervisor process and swtpm. It delivers the response to a command only
// after the command's changes have been flushed to the volume. TPM emulation is left to swtpm, and
// nothing here is specific to one hypervisor.
package tpm

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Emulator is the TPM emulator executable.
const Emulator = "swtpm"

// Descriptor is a placeholder in the hypervisor's arguments. It is replaced by the file descriptor
// of swtpm's control channel.
const Descriptor = "{tpm-descriptor}"

// Options configures a guest's TPM.
type Options struct {
	// Self is the command line that invokes this package's Main function: an executable and its
	// leading arguments.
	Self []string
	// Socket and Export identify the state volume, which must be at least VolumeBytes large. Dir is
	// the guest's directory.
	Socket, Export, Dir string
	// Incoming means that the TPM state arrives with the guest's migrated or restored memory. The
	// volume is not accessed until the guest runs.
	Incoming bool
}

// Available reports whether this server can provide guests with a TPM.
func Available() bool {
	_, err := exec.LookPath(Emulator)
	return err == nil
}

// Wrap returns a command that starts the proxy and then execs the hypervisor's command. The proxy
// and the hypervisor therefore share a user and a cgroup, and both outlive the daemon.
func Wrap(o Options, command []string) ([]string, error) {
	if !Available() {
		return nil, errors.New("no TPM emulator on this server: install swtpm or create the machine with --tpm off")
	}
	options, err := json.Marshal(o)
	return slices.Concat(o.Self, []string{string(options)}, command), err
}

// Main is the entry point for Options.Self. args holds the arguments that follow Self.
func Main(args []string) error {
	var o Options
	if len(args) == 0 || json.Unmarshal([]byte(args[0]), &o) != nil || len(o.Self) == 0 {
		return errors.New("this command is for internal use by the server")
	}
	if len(args) == 1 {
		return runProxy(o, os.NewFile(3, "control"))
	}
	ours, theirs, err := socketPair()
	if err != nil {
		return err
	}
	proxyCmd := exec.Command(o.Self[0], append(o.Self[1:], args[0])...)
	proxyCmd.ExtraFiles, proxyCmd.Stderr = []*os.File{theirs}, os.Stderr
	if err := proxyCmd.Start(); err != nil {
		return fmt.Errorf("start TPM proxy: %w", err)
	}
	fd, err := unix.Dup(int(ours.Fd())) // the duplicate is not close-on-exec
	if err != nil {
		return fmt.Errorf("dup TPM file descriptor: %w", err)
	}
	command := args[1:]
	for i := range command {
		command[i] = strings.ReplaceAll(command[i], Descriptor, strconv.Itoa(fd))
	}
	return fmt.Errorf("run %s: %w", command[0], errors.Join(unix.Exec(command[0], command, os.Environ()), ours.Close()))
}

func socketPair() (a, b *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("create TPM socket pair: %w", err)
	}
	return os.NewFile(uintptr(fds[0]), "tpm"), os.NewFile(uintptr(fds[1]), "tpm"), nil
}
