package guestinit

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/moby/sys/user"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/signals"
	"github.com/argon-cluster/argon/internal/image/guestinit/initconfig"
)

// runApp runs the app and returns an error that describes how it exited.
func runApp(o initconfig.Config, runAs *user.ExecUser) error {
	args, err := o.Args()
	if err != nil {
		return err
	}
	console, err := openConsole(runAs)
	if err != nil {
		return err
	}
	if o.WorkDir != "" {
		if err := ensureDir(o.WorkDir, runAs); err != nil {
			return err
		}
	}
	cmd := command(o, args, runAs, console)
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", args[0], err)
	}
	go onPowerButton(func() { _ = unix.Kill(cmd.Process.Pid, stopSignal(o.StopSignal)) })
	status, err := reap(cmd.Process.Pid)
	switch {
	case err != nil:
		return err
	case status.Signaled():
		return fmt.Errorf("%s was killed by %s", args[0], unix.SignalName(status.Signal()))
	}
	return fmt.Errorf("%s exited with code %d", args[0], status.ExitStatus())
}

// userOf resolves the user that the app runs as.
func userOf(name string) (*user.ExecUser, error) {
	runAs, err := user.GetExecUserPath(name, &user.ExecUser{Home: "/"}, "/etc/passwd", "/etc/group")
	if err != nil {
		return nil, fmt.Errorf("look up user %q in the image: %w", name, err)
	}
	return runAs, nil
}

func command(o initconfig.Config, args []string, runAs *user.ExecUser, console *os.File) *exec.Cmd {
	groups := make([]uint32, len(runAs.Sgids))
	for i, g := range runAs.Sgids {
		groups[i] = uint32(g)
	}
	for _, v := range o.Env {
		if path, ok := strings.CutPrefix(v, "PATH="); ok {
			_ = os.Setenv("PATH", path) // exec.Command searches this process's PATH
		}
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append([]string{"HOME=" + runAs.Home, "TERM=vt220"}, o.Env...)
	cmd.Dir = o.WorkDir
	cmd.Stdin, cmd.Stdout, cmd.Stderr = console, console, console
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Setsid: true, Setctty: true,
		Credential: &syscall.Credential{Uid: uint32(runAs.Uid), Gid: uint32(runAs.Gid), Groups: groups},
	}
	return cmd
}

// openConsole opens the terminal behind the kernel console and changes its owner to the app's user.
func openConsole(runAs *user.ExecUser) (*os.File, error) {
	names, err := os.ReadFile("/sys/class/tty/console/active")
	if err != nil {
		return nil, err
	}
	all := strings.Fields(string(names))
	if len(all) == 0 {
		return nil, errors.New("the machine has no console")
	}
	f, err := os.OpenFile("/dev/"+all[len(all)-1], os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return nil, err
	}
	return f, f.Chown(runAs.Uid, runAs.Gid)
}

// reap waits for process pid, reaping orphaned processes in the meantime.
func reap(pid int) (status unix.WaitStatus, err error) {
	for {
		ended, err := unix.Wait4(-1, &status, 0, nil)
		if ended == pid || err != nil && !errors.Is(err, unix.EINTR) {
			return status, err
		}
	}
}

// stopSignal parses an image's stop signal. It falls back to SIGTERM, because an invalid name
// cannot be reported at this point.
func stopSignal(word string) unix.Signal {
	if n, err := signals.Number(word); err == nil {
		return n
	}
	return unix.SIGTERM
}

// onPowerButton calls do each time the power button is pressed.
func onPowerButton(do func()) {
	names, _ := filepath.Glob("/sys/class/input/event*/device/name")
	for _, path := range names {
		name, err := os.ReadFile(path)
		if err != nil || strings.TrimSpace(string(name)) != "Power Button" {
			continue
		}
		f, err := os.Open("/dev/input/" + filepath.Base(filepath.Dir(filepath.Dir(path))))
		if err != nil {
			fmt.Println("argon: open power button device:", err)
			return
		}
		// An input event ends with its type, code and value (linux/input.h).
		for event := make([]byte, 24); ; {
			if _, err := f.Read(event); err != nil {
				return
			}
			const key, power, pressed = 1, 116, 1
			le := binary.LittleEndian
			if le.Uint16(event[16:]) == key && le.Uint16(event[18:]) == power && le.Uint32(event[20:]) == pressed {
				do()
			}
		}
	}
}
