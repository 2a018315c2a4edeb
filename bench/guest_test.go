package bench_test

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"os"
	"os/exec"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/hypervisor/qemu"
	"github.com/argon-cluster/argon/test/harness"
)

// BenchmarkInGuest runs the loads of BenchmarkVolume inside an emulated Debian guest. All targets
// are attached as disks: a volume, a raw file, and a volume without an I/O thread.
func BenchmarkInGuest(b *testing.B) {
	harness.NeedRoot(b)
	c := harness.Up(b, devcluster.Options{Servers: 2})
	targets := []target{volumeTarget(b, c, "bench"), fileTarget(b), volumeTarget(b, c, "plain")}
	const plain = 2
	targets[plain].name = "no iothread"
	targets = append(targets, earlierVolume(b, 2)...)
	args := []string{
		"-nodefaults", "-display", "none", "-serial", "stdio", "-m", "1G",
		"-accel", "tcg", "-cpu", qemu.EmulatedCPU,
		"-drive", "if=none,id=root,format=raw,snapshot=on,file=" + harness.FioImage(b), "-device", "virtio-blk-pci,drive=root",
	}
	g := &guest{}
	for i := range targets {
		t, device := &targets[i], fmt.Sprintf("virtio-blk-pci,drive=d%d", i)
		if i < plain {
			args, device = append(args, "-object", fmt.Sprintf("iothread,id=t%d", i)), fmt.Sprintf("%s,iothread=t%d", device, i)
		}
		args = append(args, "-drive", fmt.Sprintf("if=none,id=d%d,format=raw,cache=none,aio=native,file=%s", i, t.drive), "-device", device)
		t.guest, t.args = g, []string{"--ioengine=libaio", "--direct=1", fmt.Sprintf("--filename=/dev/vd%c", 'b'+i)}
	}
	g.boot(b, args)
	compare(b, loads, targets)
}

// guest is a running guest built by test/guest/fio.sh.
type guest struct {
	pid int
	in  io.Writer
	out *bufio.Scanner
}

func (g *guest) boot(b *testing.B, args []string) {
	cmd := exec.CommandContext(b.Context(), "qemu-system-x86_64", args...)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	must(b, err)
	out, err := cmd.StdoutPipe()
	must(b, cmp.Or(err, cmd.Start()))
	b.Cleanup(func() { _ = cmd.Wait() })
	g.pid, g.in, g.out = cmd.Process.Pid, in, bufio.NewScanner(out)
	g.await(b)
}

// run runs a command in the guest and returns its output.
func (g *guest) run(b *testing.B, command string) []byte {
	_, err := fmt.Fprintln(g.in, command)
	must(b, err)
	return g.await(b)
}

func (g *guest) await(b *testing.B) (printed []byte) {
	for g.out.Scan() {
		if g.out.Text() == "ready" {
			return printed
		}
		printed = append(append(printed, g.out.Bytes()...), '\n')
	}
	b.Fatalf("guest exited:\n%s", printed)
	return nil
}
