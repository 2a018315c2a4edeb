package qemu

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

const (
	kvmDevice = "/dev/kvm"
	// tcgProbeTimeout bounds the boot sector probe under emulation, which normally takes 200 ms. It is generous,
	// because slow emulation is no reason to reject KVM.
	tcgProbeTimeout = 3 * time.Minute
	// minKVMProbeTimeout and maxKVMProbeTimeout clamp the timeout for running a test guest with
	// KVM. The timeout is derived from how long the same guest took under emulation. That
	// measurement is unreliable, because this process may have stalled while measuring, so the
	// result must be clamped.
	minKVMProbeTimeout, maxKVMProbeTimeout = time.Second / 2, 2 * time.Second
	// usualProbeCPUTime is the most CPU time that the emulated test guest takes on current hardware. On a slower
	// host, maxKVMProbeTimeout and kernelProbeTimeout grow in proportion. A stall adds no CPU time.
	usualProbeCPUTime = time.Second / 2
	// kernelProbeTimeout bounds the wait for a kernel's first message.
	kernelProbeTimeout = 15 * time.Second
)

// Probe implements hypervisor.Hypervisor. It selects KVM only after running a guest with it,
// because on some hosts /dev/kvm creates VMs and vCPUs that never make progress. Once KVM has worked, later
// probes do not test it again, because a busy host could fail the test.
func (h *Hypervisor) Probe(ctx context.Context) (hypervisor.Probe, error) {
	runtime.LockOSThread() // Pdeathsig fires when the starting thread exits, which package nsenter could cause.
	defer runtime.UnlockOSThread()
	path, err := h.binary(hardware.BoardOf(host.Architecture()))
	if err != nil {
		return hypervisor.Probe{}, err
	}
	p := hypervisor.Probe{Acceleration: hypervisor.KVM}
	if p.Version, err = version(ctx, path); err != nil {
		return p, err
	}
	last := cmp.Or(h.probed.Load(), &hypervisor.Probe{})
	if last.Acceleration != hypervisor.KVM {
		if err := h.tryKVM(ctx, path); err != nil {
			p.Acceleration, p.Reason = hypervisor.TCG, err.Error()
		}
	}
	if last.Version == p.Version && last.Acceleration == p.Acceleration {
		p.QEMU = last.QEMU
	}
	if p.QEMU == nil && host.Architecture() == record.X86 {
		p.QEMU, err = h.querySupport(ctx, path, p.Acceleration)
	}
	if ctx.Err() != nil {
		return p, ctx.Err()
	}
	if err != nil {
		h.opts.Log.Warn("guests get neither optional CPU features nor a pinned machine type", "err", err)
	}
	h.probed.Store(&p)
	return p, nil
}

func version(ctx context.Context, path string) (string, error) {
	out, err := exec.CommandContext(ctx, path, "--version").Output()
	if err != nil {
		return "", fmt.Errorf("get version of %s: %w", path, err)
	}
	line, _, _ := strings.Cut(string(out), "\n")
	return strings.TrimPrefix(strings.TrimSpace(line), "QEMU emulator version "), nil
}

// tryKVM runs test guests with KVM: a boot sector, and then a real kernel if the host has a
// readable one.
func (h *Hypervisor) tryKVM(ctx context.Context, path string) error {
	f, err := os.OpenFile(kvmDevice, os.O_RDWR, 0)
	if err != nil {
		return fmt.Errorf("cannot use %s: %w", kvmDevice, errors.Unwrap(err))
	}
	_ = f.Close()
	user := h.probeUser()
	if host.Architecture() == record.ARM64 {
		return bootARM(ctx, path, hypervisor.KVM, user)
	}
	slowdown, err := checkKVMSpeed(ctx, path, user)
	if err != nil {
		return err
	}
	if kernel := hostKernel(user != nil); kernel != "" {
		if err := bootKernel(ctx, path, kernel, time.Duration(slowdown)*kernelProbeTimeout, user); err != nil {
			return fmt.Errorf("%s exists, but %w", kvmDevice, err)
		}
	}
	return nil
}

var errNoProgress = errors.New("the test guest made no progress")

// checkKVMSpeed returns an error if a guest is slower with KVM than with emulation. That happens
// with nested virtualization, where KVM can take 30 s for what emulation does in 200 ms. The check
// is retried because other processes that compete for the CPUs can distort the timing.
//
// The result slowdown is how many times slower the host is than current hardware, and is at least 1.
func checkKVMSpeed(ctx context.Context, path string, user *syscall.Credential) (slowdown int, err error) {
	for range 2 {
		began := time.Now()
		cpuTime, failure := bootSector(ctx, path, hypervisor.TCG, tcgProbeTimeout, user)
		if failure != nil {
			return 0, failure
		}
		slowdown = 1 + int(cpuTime/usualProbeCPUTime)
		kvmTimeout := min(max(minKVMProbeTimeout, 2*time.Since(began)), time.Duration(slowdown)*maxKVMProbeTimeout)
		switch _, err = bootSector(ctx, path, hypervisor.KVM, kvmTimeout, user); {
		case err == nil:
			return slowdown, nil
		case errors.Is(err, errNoProgress):
			err = errors.New("emulation is faster than KVM on this host") // omit the timings, which would differ on every run
		}
	}
	return 0, fmt.Errorf("%s exists, but %w", kvmDevice, err)
}

// probeArgs returns the QEMU arguments common to all probes.
func probeArgs(a hypervisor.Acceleration) []string {
	args := []string{"-nodefaults", "-no-user-config", "-machine", "pc", "-m", "256", "-display", "none", "-no-reboot"}
	return append(args, accelArgs(hypervisor.Spec{Acceleration: a})...)
}

// exitCode is QEMU's exit code when the boot sector writes exitValue to isa-debug-exit.
const exitCode = exitValue<<1 | 1

// bootSector runs a guest that exercises what a real kernel needs first: the BIOS, timer
// interrupts, page tables and the switch to long mode. It returns the CPU time that QEMU used.
func bootSector(
	ctx context.Context, path string, a hypervisor.Acceleration, timeout time.Duration, cred *syscall.Credential,
) (cpuTime time.Duration, err error) {
	disk, err := os.CreateTemp("", "argon-probe-*.img")
	if err != nil {
		return 0, fmt.Errorf("the test guest's disk could not be created: %w", err)
	}
	defer disk.Close()
	// Unlink the file right away, so that nothing is left behind if this process is killed. QEMU
	// can still use it through the inherited descriptor.
	if err := os.Remove(disk.Name()); err != nil {
		return 0, fmt.Errorf("the test guest's disk could not be created: %w", err)
	}
	_, err = disk.Write(bootBlock())
	if cred != nil {
		err = errors.Join(err, disk.Chown(int(cred.Uid), int(cred.Gid)))
	}
	if err != nil {
		return 0, fmt.Errorf("the test guest's disk could not be created: %w", err)
	}
	began := time.Now()
	short, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	out, err := run(short, cred, path, append(probeArgs(a),
		"-device", "isa-debug-exit,iobase=0xf4,iosize=4", "-drive", "format=raw,if=ide,file=/proc/self/fd/3"), "", disk)
	var exit *exec.ExitError
	switch {
	case time.Since(began) > timeout: // a probe that finished late also fails, as when this process stalled while QEMU kept running
		return 0, errNoProgress
	case errors.As(err, &exit) && exit.ExitCode() == exitCode:
		return exit.UserTime() + exit.SystemTime(), nil
	}
	return 0, fmt.Errorf("the test guest failed: %w", lastLine(out, err))
}

// bootKernel boots a bare kernel until it prints its first message.
func bootKernel(ctx context.Context, path, kernel string, timeout time.Duration, cred *syscall.Credential) error {
	short, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	const hello = "Linux version"
	out, err := run(short, cred, path, append(probeArgs(hypervisor.KVM), "-serial", "stdio",
		"-kernel", kernel, "-append", "console=ttyS0 earlyprintk=ttyS0 panic=-1"), hello)
	switch {
	case bytes.Contains(out, []byte(hello)):
		return nil
	case short.Err() != nil:
		return fmt.Errorf("the test kernel printed nothing within %v", timeout)
	}
	return fmt.Errorf("the test kernel failed to boot: %w", lastLine(out, err))
}

// bootARM runs an aarch64 guest that prints one character.
func bootARM(ctx context.Context, path string, a hypervisor.Acceleration, cred *syscall.Credential) error {
	const entry, hello = 0x4400_0000, "~"
	code := []uint32{
		0xd2a12000, // mov x0, #0x9000000 ; the UART
		0x52800fc1, // mov w1, #'~'
		0xb9000001, // str w1, [x0]
		0x14000000, // b .
	}
	args := append(board{hardware.BoardOf(record.ARM64)}.machineArgs(hypervisor.Spec{Acceleration: a}),
		"-nodefaults", "-no-user-config", "-display", "none", "-serial", "stdio", "-device",
		fmt.Sprintf("loader,addr=%#x,cpu-num=0", entry))
	for i, instruction := range code {
		args = append(args, "-device", fmt.Sprintf("loader,addr=%#x,data=%#x,data-len=4", entry+4*i, instruction))
	}
	ctx, cancel := context.WithTimeout(ctx, kernelProbeTimeout)
	defer cancel()
	if out, err := run(ctx, cred, path, args, hello); !bytes.Contains(out, []byte(hello)) {
		return fmt.Errorf("the test guest failed: %w", lastLine(out, err))
	}
	return nil
}

// hostKernel returns the path of the newest readable kernel on this host, or "" if there is none.
// If worldReadable is set, all users must be able to read it.
func hostKernel(worldReadable bool) string {
	found, _ := filepath.Glob("/boot/vmlinuz*")
	slices.Sort(found)
	for _, name := range slices.Backward(found) {
		f, err := os.Open(name)
		if err != nil {
			continue
		}
		st, err := f.Stat()
		_ = f.Close()
		if err == nil && (!worldReadable || st.Mode().Perm()&0o004 != 0) {
			return name
		}
	}
	return ""
}

// probeCommand returns a command that does not outlive this process.
func probeCommand(ctx context.Context, cred *syscall.Credential, path string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Credential: cred}
	return cmd
}

// run runs QEMU until it exits, ctx is done, or its output contains the string given in the until
// argument. QEMU inherits the given files as descriptors 3 and up.
func run(ctx context.Context, cred *syscall.Credential, path string, args []string, until string, files ...*os.File) ([]byte, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	cmd := probeCommand(ctx, cred, path, args...)
	out := &outputWatcher{until: []byte(until), seen: cancel}
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = out, out, files
	err := cmd.Run()
	return out.text, err
}

// outputWatcher collects QEMU's output. When the output contains the string in the "until" field,
// it calls the "seen" callback. One outputWatcher serves as both stdout and stderr, so package exec
// writes to it from only one goroutine.
type outputWatcher struct {
	text, until []byte
	seen        func()
}

// maxProbeOutput limits the collected output, in bytes.
const maxProbeOutput = 64 << 10

func (w *outputWatcher) Write(p []byte) (int, error) {
	if len(w.text) < maxProbeOutput {
		w.text = append(w.text, p...)
	}
	if len(w.until) > 0 && bytes.Contains(w.text, w.until) {
		w.seen()
	}
	return len(p), nil
}

// lastLine returns the last line of QEMU's output as an error, or its exit error if there is no
// output.
func lastLine(out []byte, err error) error {
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	if last := strings.TrimSpace(lines[len(lines)-1]); last != "" {
		return errors.New(last)
	}
	if err == nil {
		return errors.New("QEMU exited immediately")
	}
	return err
}
