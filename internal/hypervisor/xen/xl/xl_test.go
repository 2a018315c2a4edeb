package xl

import (
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

var update = flag.Bool("update", false, "rewrite the expected configurations")

func recorded(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestParseInfo(t *testing.T) {
	for _, version := range []string{"4.17", "4.20"} {
		output := recorded(t, "info-"+version+".txt")
		got, err := parseInfo(output)
		want := Info{Version: got.Version, Scheduler: "credit2", CPUs: 1, FreeBytes: got.FreeBytes, PV: true, HVM: true, FixedDom0Memory: true}
		if err != nil || got != want || !strings.HasPrefix(got.Version, version+".") || !strings.Contains(output, fmt.Sprintf("free_memory            : %d\n", got.FreeBytes>>20)) {
			t.Errorf("Xen %s: %+v, %v", version, got, err)
		}
		if got, _ := parseInfo(strings.NewReplacer(" hap", "", "dom0_mem=", "").Replace(output)); got.HVM || got.FixedDom0Memory {
			t.Errorf("Xen %s without paging for HVM and without dom0_mem: %+v", version, got)
		}
	}
	if _, err := parseInfo("ERROR:  Can't find hypervisor information in sysfs!"); err == nil {
		t.Error("an error message was accepted")
	}
}

func TestFirstError(t *testing.T) {
	for name, want := range map[string]string{
		"create-bad-kernel.txt": "no loader found",
		"create-no-memory.txt":  "can't allocate low memory",
		"unknown-domain.txt":    "nobody is an invalid domain identifier",
	} {
		if got := firstError(recorded(t, name)); !strings.HasPrefix(got, want) {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
	if got := firstError("xc: error: \x1b[2J"); strings.Contains(got, "\x1b") {
		t.Errorf("a terminal escape was passed on: %q", got)
	}
}

func TestConfig(t *testing.T) {
	for _, mode := range []argonv1.XenMode{hardware.XenPV, hardware.XenPVH, hardware.XenHVM} {
		s := hypervisor.Spec{
			ID: "ID-1", Name: "web", Dir: "/run/web", CPUs: 2, MemoryBytes: 1 << 30, Seed: "/run/web/seed.img", Model: hypervisor.Model{XenMode: mode},
			Limits:   hypervisor.Limits{CPUPercent: 250, CPUWeight: 50},
			Disks:    []hypervisor.Disk{{}, {Slot: 1, Bus: hypervisor.Idle}, {Slot: 2, Bus: hypervisor.CDDrive}},
			Networks: []hypervisor.Network{{Slot: 3, MAC: "52:54:00:00:00:01"}},
		}
		if mode == hardware.XenPVH {
			s.Kernel = hypervisor.Kernel{Path: "/kernel", Initrd: "/initrd", CommandLine: "a\\\"\nbootloader=\"/bin/sh"}
		}
		name, got := record.FormatEnum(mode)+".cfg", Config(s, "UUID", "/qemu", map[int]string{0: "/dev/nbd0", 2: "/dev/nbd7"})
		if *update {
			_ = os.WriteFile(filepath.Join("testdata", name), []byte(got), 0o644)
		}
		if got != recorded(t, name) {
			t.Errorf("%s differs (run go test -update to regenerate):\n%s", name, got)
		}
	}
}

func TestStripConfig(t *testing.T) {
	saved := recorded(t, "saved-domain.bin") // the start of the output of `xl save`
	r, err := StripConfig(strings.NewReader(saved))
	if err != nil {
		t.Fatal(err)
	}
	got, _ := io.ReadAll(r)
	if want := saved[:36] + "\x02" + strings.Repeat("\x00", 11) + saved[strings.Index(saved, "LibxlFmt"):]; string(got) != want {
		t.Errorf("got %.100q, want %.100q", got, want)
	}
	for name, stream := range map[string]string{
		"a QEMU stream":        "QEVM" + saved[4:],
		"the legacy format":    saved[:36] + "\x01" + saved[37:],
		"a huge configuration": saved[:46] + "\x20" + saved[47:] + strings.Repeat(" ", 4<<20),
		"a truncated header":   saved[:100],
	} {
		if _, err := StripConfig(strings.NewReader(stream)); err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
}

func TestNoGuestOutweighsDom0(t *testing.T) {
	for weight, want := range map[uint32]string{0: "", 100: "", 101: "sched-credit2 -d 0 -w 65535"} {
		if got := strings.Join(Dom0Args("credit2", hypervisor.Limits{CPUWeight: weight}), " "); got != want {
			t.Errorf("weight %d: got %q, want %q", weight, got, want)
		}
	}
}
