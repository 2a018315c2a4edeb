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
	// maxMessage is the size of a message buffer in bytes. It is larger than any TPM's command
	// buffer.
	maxMessage = 64 << 10
	// retryInterval is the delay between attempts to write to the volume.
	retryInterval = 100 * time.Millisecond
)

// proxy relays one guest's TPM traffic and persists the TPM state. It runs in its own process,
// which exits as soon as any of the proxy's goroutines finishes. The other goroutines therefore
// need no cancellation.
type proxy struct {
	Options
	// saved is the state on the volume, or nil if unknown.
	saved []byte
	ended chan error
}

// runProxy runs swtpm until the hypervisor process exits.
func runProxy(o Options, hypervisor *os.File) error {
	p := &proxy{Options: o, ended: make(chan error)}
	if err := p.load(); err != nil {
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
	go func() { _, err := io.Copy(hypervisor, control); p.ended <- err }()
	go func() { p.ended <- p.control(hypervisor, control) }()
	if err := <-p.ended; !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

func (p *proxy) file() string { return filepath.Join(p.Dir, stateFile) }

// load replaces swtpm's state file with the state on the volume, if any.
func (p *proxy) load() error {
	if err := os.RemoveAll(p.file()); err != nil || p.Incoming {
		return err
	}
	err := p.withVolume(func(v device) (err error) {
		p.saved, _, err = ReadState(v)
		return err
	})
	if err != nil || p.saved == nil {
		return err
	}
	return os.WriteFile(p.file(), p.saved, 0o600)
}

// save writes the TPM state to the volume if the state has changed. If the volume is unavailable,
// save waits indefinitely, as the guest's disks do.
func (p *proxy) save() error {
	state, err := os.ReadFile(p.file())
	if errors.Is(err, fs.ErrNotExist) { // the TPM has not been powered on yet
		return nil
	}
	if err != nil || bytes.Equal(state, p.saved) {
		return err
	}
	for {
		switch err := p.withVolume(func(v device) error { return WriteState(v, state) }); {
		case err == nil:
			p.saved = state
			return nil
		case errors.Is(err, errInvalidState):
			return err
		}
		time.Sleep(retryInterval)
	}
}

func (p *proxy) withVolume(do func(device) error) error {
	v, err := nbdclient.Dial(context.Background(), p.Socket, nbdclient.Options{Export: p.Export})
	if err != nil {
		return err
	}
	return errors.Join(do(v), v.Close())
}

// control forwards the hypervisor's control messages to swtpm. It intercepts the message that
// passes the socket for the guest's TPM commands (CMD_SET_DATAFD in swtpm_ioctls(3)). The proxy
// keeps that socket and gives swtpm a new socket instead. The proxy then relays the TPM commands
// between the two sockets.
func (p *proxy) control(from, to *os.File) error {
	data := make([]byte, maxMessage)
	for {
		m, err := fdpass.ReceiveBlocking(from, data, 1)
		switch {
		case err != nil || m.N == 0:
			return err
		case len(m.Files) == 0:
			_, err = to.Write(data[:m.N])
		default:
			err = p.interpose(to, data[:m.N], m.Files[0])
		}
		if err != nil {
			return err
		}
	}
}

func (p *proxy) interpose(to *os.File, message []byte, commands *os.File) error {
	ours, theirs, err := socketPair()
	if err != nil {
		return err
	}
	defer theirs.Close()
	go func() { p.ended <- relay(commands, ours, p.save) }()
	_, err = fdpass.SendBlocking(to, message, int(theirs.Fd()))
	return err
}

// relay forwards the guest's commands to the TPM. It calls save before it returns each response to
// the guest.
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

// receive reads one TPM message. Like swtpm, it assumes that the sender writes each message in a
// single write, and only after receiving the previous response. receive ignores the length field in
// the message header. The guest controls that field, and the TPM itself validates it.
func receive(from io.Reader) ([]byte, error) {
	message := make([]byte, maxMessage)
	n, err := from.Read(message)
	return message[:n], err
}
