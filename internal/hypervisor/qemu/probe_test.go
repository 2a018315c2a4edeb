package qemu

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// TestRepeatedProbe starts with a host on which KVM has worked. Its stub of QEMU cannot run a test guest.
func TestRepeatedProbe(t *testing.T) {
	if host.Architecture() != record.X86 {
		t.Skip("only x86-64 servers report machine versions")
	}
	const script = `#!/bin/sh
[ "$1" = --version ] && exec echo %[1]s
echo '{"return": [{"name": "pc-q35-%[1]s"}]}'
exit %[2]d
`
	h := &Hypervisor{opts: Options{Binary: filepath.Join(t.TempDir(), "qemu"), Log: slog.New(slog.DiscardHandler)}}
	h.probed.Store(&hypervisor.Probe{Acceleration: hypervisor.KVM})
	for _, step := range []struct {
		name, version string
		exitCode      int
		want          string
	}{
		{"failed query", "7.2", 1, ""},
		{"repeated query", "7.2", 0, "7.2"},
		{"cached answer", "7.2", 1, "7.2"},
		{"upgrade", "10.0", 0, "10.0"},
	} {
		if err := os.WriteFile(h.opts.Binary, fmt.Appendf(nil, script, step.version, step.exitCode), 0o700); err != nil {
			t.Fatal(err)
		}
		p, err := h.Probe(t.Context())
		versions := strings.Join(p.QEMU.GetMachineVersions(), " ")
		if err != nil || p.Acceleration != hypervisor.KVM || versions != step.want {
			t.Errorf("%s: got %s with versions %q, %v; want KVM with %q", step.name, p.Acceleration, versions, err, step.want)
		}
	}
}
