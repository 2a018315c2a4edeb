package tpm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/argon-cluster/argon/internal/host/fdpass"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

const (
	// stateFile is where swtpm has what a TPM remembers without power.
	stateFile = "tpm2-00.permall"
	// maxMessage is more than a TPM's buffer.
	maxMessage = 64 << 10
	// volumePause is between two tries to reach the volume.
	volumePause = 100 * time.Millisecond
)

// keeper is one guest's. Its goroutines end with its process, which ends with the first of them.
type keeper struct {
	Options
	// saved is what the volume has; nil: not known.
	saved []byte
	ended chan error
}

// keep runs swtpm until the hypervisor's process has gone.
func keep(o Options, hypervisor *os.File) error {
	k := &keeper{Options: o, ended: make(chan error)}
	if err := k.load(); err != nil {
		return fmt.Errorf("read the TPM's state: %w", err)
	}
	control, theirs, err := socketPair()
	if err != nil {
		return err
	}
	swtpm := exec.Command(Emulator, "socket", "--tpm2", "--tpmstate", "dir=.,mode=0600", "--ctrl", "type=unixio,clientfd=3")
	swtpm.Dir, swtpm.ExtraFiles, swtpm.Stderr = o.Dir, []*os.File{theirs}, os.Stderr
	if err := errors.Join(swtpm.Start(), theirs.Close()); err != nil {
		return fmt.Errorf("start %s: %w", Emulator, err)
	}
	defer func() { _, _ = swtpm.Process.Kill(), swtpm.Wait() }()
	go func() { _, err := io.Copy(hypervisor, control); k.ended <- err }()
	go func() { k.ended <- k.control(hypervisor, control) }()
	if err := <-k.ended; !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

func (k *keeper) file() string { return filepath.Join(k.Dir, stateFile) }

// load gives swtpm what the volume has, and nothing else.
func (k *keeper) load() error {
	if err := os.RemoveAll(k.file()); err != nil || k.Incoming {
		return err
	}
	err := k.withVolume(func(v device) (err error) {
		k.saved, _, err = read(v)
		return err
	})
	if err != nil || k.saved == nil {
		return err
	}
	return os.WriteFile(k.file(), k.saved, 0o600)
}

// save waits for the volume for as long as that takes, as the guest's disks do.
func (k *keeper) save() error {
	state, err := os.ReadFile(k.file())
	if errors.Is(err, fs.ErrNotExist) { // the TPM is not switched on yet
		return nil
	}
	if err != nil || bytes.Equal(state, k.saved) {
		return err
	}
	for {
		switch err := k.withVolume(func(v device) error { return write(v, state) }); {
		case err == nil:
			k.saved = state
			return nil
		case errors.Is(err, errUnfit):
			return err
		}
		time.Sleep(volumePause)
	}
}

func (k *keeper) withVolume(do func(device) error) error {
	v, err := nbdclient.Dial(context.Background(), k.Socket, nbdclient.Options{Export: k.Export})
	if err != nil {
		return err
	}
	return errors.Join(do(v), v.Close())
}

// control hands on what the hypervisor says. When that passes the socket for the guest's commands
// (CMD_SET_DATAFD of swtpm_ioctls(3)), swtpm gets one of the keeper's in its place.
func (k *keeper) control(from, to *os.File) error {
	data := make([]byte, maxMessage)
	for {
		m, err := fdpass.ReceiveBlocking(from, data, 1)
		switch {
		case err != nil || m.N == 0:
			return err
		case len(m.Files) == 0:
			_, err = to.Write(data[:m.N])
		default:
			err = k.interpose(to, data[:m.N], m.Files[0])
		}
		if err != nil {
			return err
		}
	}
}

func (k *keeper) interpose(to *os.File, message []byte, commands *os.File) error {
	ours, theirs, err := socketPair()
	if err != nil {
		return err
	}
	defer theirs.Close()
	go func() { k.ended <- relay(commands, ours, k.save) }()
	_, err = fdpass.SendBlocking(to, message, int(theirs.Fd()))
	return err
}

// relay hands commands on, and each answer after save.
func relay(guest, tpm io.ReadWriter, save func() error) error {
	for {
		command, err := receive(guest)
		if err != nil {
			return err
		}
		if _, err := tpm.Write(command); err != nil {
			return err
		}
		answer, err := receive(tpm)
		if err != nil {
			return err
		}
		if err := save(); err != nil {
			return fmt.Errorf("keep the TPM's state: %w", err)
		}
		if _, err := guest.Write(answer); err != nil {
			return err
		}
	}
}

// receive is one message. Each is sent by one write, and the next only after its answer; swtpm counts on
// the same. What its header says of its length is the guest's word, and for the TPM to judge.
func receive(from io.Reader) ([]byte, error) {
	message := make([]byte, maxMessage)
	n, err := from.Read(message)
	return message[:n], err
}
