package e2e_test

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/test/harness"
)

// TestCgroupV2Only runs the cgroup tests in a guest whose kernel has only cgroup v2, regardless of
// the host's setup. They run both in the root cgroup and in a delegated one, as under a service
// manager.
func TestCgroupV2Only(t *testing.T) {
	t.Parallel()
	qemu, err := exec.LookPath("qemu-system-x86_64")
	if err != nil {
		t.Skip("requires QEMU (package qemu-system-x86)")
	}
	program := harness.StaticTest(t, "cgroup.test", "./internal/host/cgroup")
	st, err := os.Stat(program)
	must(t, err)
	must(t, os.Truncate(program, (st.Size()+511)&^511))

	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, qemu, "-nodefaults", "-machine", "pc", "-m", "192", "-display", "none", "-serial", "stdio",
		"-accel", "tcg,tb-size=64", "-drive", "format=raw,if=virtio,snapshot=on,file="+harness.TinyImage(t),
		"-drive", "format=raw,if=virtio,snapshot=on,file="+program)
	in, err := cmd.StdinPipe()
	must(t, err)
	out := &harness.Buffer{}
	cmd.Stdout, cmd.Stderr = out, out
	must(t, cmd.Start())
	defer func() {
		cancel()
		_ = cmd.Wait() // killed by cancel
	}()
	send := func(command, expect string) string {
		t.Helper()
		before := len(out.Bytes())
		_, err := in.Write([]byte(command))
		must(t, err)
		for !bytes.Contains(out.Bytes()[before:], []byte(expect)) {
			if ctx.Err() != nil {
				t.Fatalf("timed out waiting for guest output %q:\n%s", expect, out.Bytes())
			}
			time.Sleep(10 * time.Millisecond)
		}
		return string(out.Bytes()[before:])
	}
	send("", "count 1")
	send("mount -t cgroup2 none /sys/fs/cgroup; dd if=/dev/vdb of=/run/t bs=1M 2>/dev/null; chmod 755 /run/t; echo copied $((6 * 7))\n", "copied 42")
	const run = "/run/t -test.v -test.count=5 -test.run "
	for _, tt := range []struct {
		command string
		passes  []string
	}{
		{"mkdir /sys/fs/cgroup/svc; echo '+cpu +memory' >/sys/fs/cgroup/cgroup.subtree_control; " +
			"sh -c \"echo \\$\\$ >/sys/fs/cgroup/svc/cgroup.procs; exec " + run + "TestSet/host\"", []string{"TestSet/host_default"}},
		{"TMPDIR=/run " + run + "'TestDestroy|TestSweep|TestSet'", []string{"TestDestroy/host_default", "TestSweep/host_default", "TestSet/host_default"}},
	} {
		output := send(tt.command+"; echo ended $((40 + $?))\n", "ended 4")
		for _, name := range tt.passes {
			if n := strings.Count(output, "--- PASS: "+name); n != 5 {
				t.Errorf("%s passed %d times, want 5:\n%s", name, n, output)
			}
		}
		if strings.Contains(output, "FAIL") {
			t.Errorf("tests failed in the guest:\n%s", output)
		}
	}
}
