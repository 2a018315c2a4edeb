package e2e_test

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestLoopbackFilterIsRetried lets the kernel refuse the filter at a daemon's start, and later accept it.
func TestLoopbackFilterIsRetried(t *testing.T) {
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 1})
	s := c.S(1)
	c.Argon(s, "machine", "create", "m", "--image", harness.TinyImage(t), "--memory", "128MiB")
	pid := c.QEMUs("m")[0].PID
	rival := replaceConnectFilter(t, filepath.Dir(cgroupOf(t, pid)))
	must(t, s.Reload())
	awaitLiveServer(c, s.Name, "lacks the filter", func(s *argonv1.Server) bool { return s.GetNoOutboundReason() != "" })
	must(t, rival.Close())
	awaitLiveServer(c, s.Name, "has the filter", func(s *argonv1.Server) bool { return s.GetNoOutboundReason() == "" })
	if now := c.QEMUs("m"); len(now) != 1 || now[0].PID != pid {
		t.Errorf("the guest had the PID %d, and is now %v", pid, now)
	}
}

// cgroupOf returns the directory of a process's v2 cgroup.
func cgroupOf(t *testing.T, pid int) string {
	script := fmt.Sprintf("findmnt -fnt cgroup2 -o TARGET && sed -n s/^0:://p /proc/%d/cgroup", pid)
	out, err := exec.CommandContext(t.Context(), "sh", "-c", script).Output()
	must(t, err)
	return filepath.Join(strings.Fields(string(out))...)
}

// replaceConnectFilter attaches a program with BPF_F_ALLOW_MULTI, beside which the kernel refuses Argon's exclusive one.
func replaceConnectFilter(t *testing.T, cgroup string) io.Closer {
	const hook = ebpf.AttachCGroupInet4Connect
	allow, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type: ebpf.CGroupSockAddr, AttachType: hook, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, 1), asm.Return()},
	})
	must(t, err)
	defer allow.Close()
	dir, err := os.Open(cgroup)
	must(t, err)
	defer dir.Close()
	must(t, link.RawDetachProgram(link.RawDetachProgramOptions{Target: int(dir.Fd()), Program: allow, Attach: hook}))
	attached, err := link.AttachCgroup(link.CgroupOptions{Path: cgroup, Attach: hook, Program: allow})
	must(t, err)
	return attached
}
