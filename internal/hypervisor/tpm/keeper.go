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
	// stateFile is the file in which swtpm stores the TPM's non-volatile state.
	stateFile = "tpm2-00.permall"
	// maxMessage exceeds the size of a TPM's command buffer.
	maxMessage = 64 << 10
	// retryInterval is the delay between attempts to write to the volume.
	volumePause = 100 * time.Millisecond
)

// proxy relays one guest's TPM traffic and persists the TPM state. Its process exits as soon as any
// of its goroutines finishes, which ends the others.
type keeper struct {
	Options
	// saved is the state on the volume, or nil if unknown.
	saved []byte
	ended chan error
}

// runProxy runs swtpm until the hypervisor process exits.
func keep(o Options, hypervisor *os.File) error {
	k := &keeper{Options: o, ended: make(chan error)}
	if err := k.load(); err != nil {
		return fmt.Errorf("read TPM state: %w", err)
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

// load replaces swtpm's state file with the state on the volume, if any.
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

// save writes changed state to the volume. Like the guest's disks, it waits indefinitely for the
// volume.
func (k *keeper) save() error {
	state, err := os.ReadFile(k.file())
	if errors.Is(err, fs.ErrNotExist) { // the TPM has not been powered on yet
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

// control forwards the hypervisor's control messages to swtpm. When the hypervisor passes the
// socket for guest commands (CMD_SET_DATAFD in swtpm_ioctls(3)), the proxy substitutes its own.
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
			return fmt.Errorf("save TPM state: %w", err)
		}
		if _, err := guest.Write(answer); err != nil {
			return err
		}
	}
}

// receive reads one message. Like swtpm, it assumes that each message is sent in a single write and
// only after the previous response. The length in the message header is guest-controlled and left
// for the TPM to validate.
func receive(from io.Reader) ([]byte, error) {
	message := make([]byte, maxMessage)
	n, err := from.Read(message)
	return message[:n], err
}
