package wireguard

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/ipc"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file runs WireGuard in a userspace process if the kernel lacks WireGuard. The process
// outlives the daemon that started it. It exits when the supervisor (the daemon's parent) exits, or
// when its device is removed.
//
// The process is not run as a workload, for two reasons. Workloads are blocked from sending to
// other servers' tunnels, and workloads are stopped when the server loses its lease.

// backgroundEnv is the environment variable that distinguishes the two processes of userspace
// WireGuard. The first process, the launcher, creates the device, starts a background process and
// exits. The variable is set only in the background process.
const backgroundEnv = "ARGON_TUNNEL_STAYS"

// These are the file descriptors that the userspace WireGuard processes inherit. The launcher
// process, which starts the background process, inherits only parentFD.
const (
	parentFD = 3 + iota
	deviceFD
	socketFD
)

// startProcess starts a userspace WireGuard process for the named device.
func startProcess(process []string, name string) error {
	fd, err := unix.PidfdOpen(os.Getppid(), 0)
	if err != nil {
		return fmt.Errorf("open pidfd of the supervisor: %w", err)
	}
	parent := os.NewFile(uintptr(fd), "guard")
	defer parent.Close()
	cmd := exec.Command(process[0], append(process[1:len(process):len(process)], name)...)
	cmd.ExtraFiles = []*os.File{parent}
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, bytes.TrimSpace(output))
	}
	return nil
}

// Serve is the main function of userspace WireGuard, which runs as two processes. In the first
// process, Serve creates the device, starts a background process and returns. In the background
// process, Serve runs WireGuard.
func Serve(ctx context.Context, name string) error {
	if os.Getenv(backgroundEnv) != "" {
		return runBackground(ctx, name)
	}
	t, err := tun.CreateTUN(name, layout.InnerMTU)
	if err != nil {
		return fmt.Errorf("create device %s: %w", name, err)
	}
	socket, err := ipc.UAPIOpen(name)
	if err != nil {
		return fmt.Errorf("create control socket of device %s: %w", name, err)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.Command(self, os.Args[1:]...)
	cmd.Env = append(os.Environ(), backgroundEnv+"=yes")
	cmd.ExtraFiles = []*os.File{os.NewFile(parentFD, "guard"), t.File(), socket}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd.Start()
}

// runBackground runs WireGuard until ctx is done, the device is removed, or the server's supervisor
// exits.
func runBackground(ctx context.Context, name string) error {
	if err := unix.SetNonblock(deviceFD, true); err != nil {
		return err
	}
	t, err := tun.CreateTUNFromFile(os.NewFile(deviceFD, name), layout.InnerMTU)
	if err != nil {
		return err
	}
	d := device.NewDevice(t, conn.NewDefaultBind(), device.NewLogger(device.LogLevelSilent, ""))
	defer d.Close()
	socket, err := ipc.UAPIListen(name, os.NewFile(socketFD, "socket"))
	if err != nil {
		return err
	}
	defer socket.Close()
	ctx, end := context.WithCancel(ctx)
	// These goroutines may outlive this function, but they end when the process exits.
	go func() {
		defer end()
		for {
			c, err := socket.Accept()
			if err != nil {
				return
			}
			go d.IpcHandle(c)
		}
	}()
	go func() {
		defer end()
		for errors.Is(awaitExit(parentFD), unix.EINTR) {
		}
	}()
	select {
	case <-ctx.Done():
	case <-d.Wait():
	}
	return nil
}

// awaitExit waits for a process to exit.
func awaitExit(pidfd int32) error {
	_, err := unix.Poll([]unix.PollFd{{Fd: pidfd, Events: unix.POLLIN}}, -1)
	return err
}
