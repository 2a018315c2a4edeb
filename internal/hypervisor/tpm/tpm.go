// Package tpm gives a guest a TPM 2.0 whose state is on a volume (docs/decisions/0057).
//
// What lives here: a keeper that stands between a hypervisor's process and swtpm. The guest gets the answer
// to a command only when what the command has changed is flushed to the volume. What must not: what a TPM
// does (swtpm), and the words of any one hypervisor.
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

// Emulator is the program that is the TPM.
const Emulator = "swtpm"

// Descriptor stands in a hypervisor's arguments for the socket on which it finds swtpm's control channel.
const Descriptor = "{tpm-descriptor}"

// Options say where a TPM's state is.
type Options struct {
	// Self runs Main: a program with its first arguments.
	Self []string
	// Socket and Export are the volume's, of VolumeBytes or more; Dir is the guest's directory.
	Socket, Export, Dir string
	// Incoming: the state comes with the guest's memory, and the volume is not touched before the guest runs.
	Incoming bool
}

// Possible reports whether this server can give guests a TPM.
func Possible() bool {
	_, err := exec.LookPath(Emulator)
	return err == nil
}

// Wrap is a command that begins a keeper and then becomes the hypervisor's command, in the same process.
// So both have one user and one control group, and outlive the daemon.
func Wrap(o Options, command []string) ([]string, error) {
	if !Possible() {
		return nil, errors.New("this server has no TPM for guests: install swtpm, or make the machine with --tpm off")
	}
	options, err := json.Marshal(o)
	return slices.Concat(o.Self, []string{string(options)}, command), err
}

// Main is what Options.Self runs, with the arguments that follow.
func Main(args []string) error {
	var o Options
	if len(args) == 0 || json.Unmarshal([]byte(args[0]), &o) != nil || len(o.Self) == 0 {
		return errors.New("this is for servers to run")
	}
	if len(args) == 1 {
		return keep(o, os.NewFile(3, "control"))
	}
	ours, theirs, err := socketPair()
	if err != nil {
		return err
	}
	keeper := exec.Command(o.Self[0], append(o.Self[1:], args[0])...)
	keeper.ExtraFiles, keeper.Stderr = []*os.File{theirs}, os.Stderr
	if err := keeper.Start(); err != nil {
		return fmt.Errorf("start the TPM's keeper: %w", err)
	}
	fd, err := unix.Dup(int(ours.Fd())) // which stays open over exec
	if err != nil {
		return fmt.Errorf("hand the TPM over: %w", err)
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
		return nil, nil, fmt.Errorf("make a channel to the TPM: %w", err)
	}
	return os.NewFile(uintptr(fds[0]), "tpm"), os.NewFile(uintptr(fds[1]), "tpm"), nil
}
