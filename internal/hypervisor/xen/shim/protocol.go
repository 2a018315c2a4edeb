package shim

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"

	"github.com/argon-cluster/argon/internal/host/fdpass"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/serial"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/hypercall"
)

// This file defines how the daemon talks to a shim. Each connection carries one request and one
// reply, and closing it cancels the request. A shim outlives upgrades of the daemon, so the
// messages may only gain fields.

// Op is an operation on a domain. Most correspond to a method in package hypervisor.
type Op string

// These are the operations. Restore, Save and Send need a file. Describe and Devices change
// nothing, but Devices waits for the operation in progress.
const (
	Boot          Op = "boot"
	Restore       Op = "restore"
	Receive       Op = "receive"
	Describe      Op = "describe"
	Devices       Op = "devices"
	Pause         Op = "pause"
	Resume        Op = "resume"
	PowerDown     Op = "power-down"
	Reset         Op = "reset"
	SetLimits     Op = "set-limits"
	PrepareSave   Op = "prepare-save"
	Save          Op = "save"
	DropSave      Op = "drop-save"
	Send          Op = "send"
	Finish        Op = "finish"
	StopSending   Op = "stop-sending"
	AddDisk       Op = "add-disk"
	GrowDisk      Op = "grow-disk"
	RemoveDisk    Op = "remove-disk"
	AddNetwork    Op = "add-network"
	RemoveNetwork Op = "remove-network"
)

// Request is an operation with its arguments.
type Request struct {
	Op      Op
	Disk    hypervisor.Disk    `json:",omitzero"`
	Network hypervisor.Network `json:",omitzero"`
	Limits  hypervisor.Limits  `json:",omitzero"`
	// File is passed as a descriptor. The caller keeps its own copy.
	File *os.File `json:"-"`
}

// Reply describes the domain after an operation.
type Reply struct {
	Error    string `json:",omitzero"`
	Status   hypervisor.Status
	Devices  hypervisor.Devices
	Transfer hypervisor.Transfer
}

// Config is what a shim reads at startup.
type Config struct {
	Spec hypervisor.Spec
	UUID hypercall.UUID
	// Scheduler is the name of Xen's CPU scheduler.
	Scheduler string
	// DeviceModel is the executable that emulates the PC of an HVM domain.
	DeviceModel string
	// StopAndCopy is true if the guest must be suspended for the whole of a migration.
	StopAndCopy bool
}

const maxMessageBytes = 16 << 10

func controlSocket(dir string) string { return filepath.Join(dir, "shim.sock") }
func configPath(dir string) string    { return filepath.Join(dir, "shim.json") }
func failurePath(dir string) string   { return filepath.Join(dir, "failure") }

// WriteConfig prepares the guest's directory for a new shim.
func WriteConfig(c Config) error {
	dir := c.Spec.Dir
	for _, stale := range []string{controlSocket(dir), serial.Socket(dir), hypervisor.IncomingSocket(dir), failurePath(dir)} {
		if err := os.RemoveAll(stale); err != nil {
			return err
		}
	}
	text, err := json.Marshal(c)
	if err != nil {
		return err
	}
	return os.WriteFile(configPath(dir), text, 0o600)
}

// ReadConfig returns the configuration with which the shim in a guest's directory was started.
func ReadConfig(dir string) (c Config, err error) {
	text, err := os.ReadFile(configPath(dir))
	if err == nil {
		err = json.Unmarshal(text, &c)
	}
	return c, err
}

// Failure returns the reason why the shim in a guest's directory has exited, or "" if it was killed.
func Failure(dir string) string {
	text, _ := os.ReadFile(failurePath(dir))
	return string(text)
}

// Call sends a request to the shim in a guest's directory, and waits for the reply.
func Call(ctx context.Context, dir string, req Request) (reply Reply, err error) {
	conn, err := net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: controlSocket(dir)})
	if err != nil {
		return reply, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	if err = send(conn, req, req.File); err == nil {
		_, err = receive(conn, &reply)
	}
	switch {
	case err != nil:
		return reply, cmp.Or(ctx.Err(), err)
	case reply.Error != "":
		return reply, errors.New(reply.Error)
	}
	return reply, nil
}

func send(conn *net.UnixConn, message any, file *os.File) error {
	data, err := json.Marshal(message)
	if err != nil {
		return err
	}
	var fds []int
	if file != nil {
		fds = append(fds, int(file.Fd()))
	}
	_, err = fdpass.Send(conn, data, fds...)
	return err
}

func receive(conn *net.UnixConn, message any) (file *os.File, err error) {
	data := make([]byte, maxMessageBytes)
	got, err := fdpass.Receive(conn, data, 1)
	if err != nil {
		return nil, err
	}
	if len(got.Files) > 0 {
		file = got.Files[0]
	}
	return file, json.Unmarshal(data[:got.N], message)
}
