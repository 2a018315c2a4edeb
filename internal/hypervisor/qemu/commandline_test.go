package qemu

import (
	"flag"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

var update = flag.Bool("update", false, "update the golden files in testdata")

func TestCommandLine(t *testing.T) {
	for name, spec := range map[string]hypervisor.Spec{
		"tcg": {
			ID: "g", Name: "web", CPUs: 2, MemoryBytes: 512 << 20, Acceleration: hypervisor.TCG, Dir: "/run/argon/machines/g",
			Disks: []hypervisor.Disk{
				{Socket: "/run/argon/volumes/v.nbd", Export: "v", Serial: "0123456789"},
				{Slot: 2, Socket: "/run/a,b/w.nbd", Export: "w", Serial: "9876543210"},
			},
			Ports: []hypervisor.Port{{HostAddress: "127.0.0.1", HostPort: 20000, GuestPort: 80}, {HostAddress: "127.0.0.1", HostPort: 20001, GuestPort: 22}},
		},
		"more": {
			ID: "g", Name: "web", CPUs: 1, MemoryBytes: 128 << 20, Acceleration: hypervisor.TCG, Dir: "/run/argon/machines/g",
			Disks: []hypervisor.Disk{{Socket: "/run/argon/volumes/v.nbd", Export: "v", Serial: "0123456789", ReportErrors: true}},
			Seed:  "/run/a,b/g/seed.iso", Firmware: hypervisor.BIOS, Generation: "01890a5d-ac96-774b-bcce-b302099a8057",
			Networks: []hypervisor.Network{{MAC: "52:54:00:00:00:01"}, {Slot: 1, MAC: "52:54:00:00:00:02"}},
			Ports:    []hypervisor.Port{{HostAddress: "127.0.0.1", HostPort: 20000, GuestPort: 80}},
		},
		"no-way-out": {
			ID: "g", Name: "web", CPUs: 1, MemoryBytes: 128 << 20, Acceleration: hypervisor.KVM, Dir: "/run/g",
			Networks: []hypervisor.Network{{}, {Slot: 1}}, Ports: []hypervisor.Port{{HostAddress: "127.0.0.1", HostPort: 20000, GuestPort: 80}},
		},
		"level": {
			ID: "g", Name: "web", CPUs: 1, MemoryBytes: 128 << 20, Acceleration: hypervisor.KVM, Processor: hypervisor.V3, Dir: "/run/g",
			CPUFeatures: []string{"smep", "ibpb"}, MachineVersion: "7.2",
			Model:    hypervisor.Model{ToleratePreemption: true, HyperV: true, Chipset: hypervisor.Q35, Pointer: hypervisor.USB, LocalTime: true, CDDrive: true, Plain: true},
			Disks:    []hypervisor.Disk{{Socket: "/run/v.nbd", Export: "v", Serial: "0", Bus: hypervisor.SATA}, {Slot: 1, Socket: "/run/c.nbd", Export: "c", Serial: "1", Bus: hypervisor.CDDrive}},
			Networks: []hypervisor.Network{{NIC: hypervisor.E1000E}},
		},
		"kvm": {ID: "g", Name: "a,b", CPUs: 1, MemoryBytes: 128 << 20, Acceleration: hypervisor.KVM, Dir: "/run/a,b/g"},
	} {
		t.Run(name, func(t *testing.T) {
			args, err := commandLine(spec, name == "no-way-out")
			if err != nil {
				t.Fatal(err)
			}
			got := strings.Join(args, "\n") + "\n"
			path := "testdata/" + name + ".args"
			if *update {
				if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			want, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			if got != string(want) {
				t.Errorf("got\n%s\nwant\n%s(run go test -update to regenerate)", got, want)
			}
		})
	}
}

// QEMU must recognize every CPU feature of every x86-64 microarchitecture level.
func TestProcessors(t *testing.T) {
	out, err := exec.Command(x86Binary, "-cpu", "help").Output()
	if err != nil {
		t.Skip("needs QEMU: ", err)
	}
	_, known, _ := strings.Cut(string(out), "CPUID flags")
	for _, feature := range strings.Split(processor(hypervisor.Spec{Processor: hypervisor.V4}), ",+")[1:] {
		if !slices.Contains(strings.Fields(known), feature) {
			t.Errorf("CPU feature %s is unknown to QEMU", feature)
		}
	}
}

// The machine type is untrusted input, because it comes from a migration source or from the server
// that took a checkpoint. It must not be able to inject QEMU options.
func TestMachineTypeCannotSetOptions(t *testing.T) {
	for name, valid := range map[string]bool{
		"pc-i440fx-7.2": true, "pc-q35-rhel9.2.0": true, "firmware=/etc/passwd": false, "kernel=bzImage": false, "pc,accel=kvm": false,
	} {
		if _, err := commandLine(hypervisor.Spec{Machine: name}, false); (err == nil) != valid {
			t.Errorf("machine type %q: got error %v, want valid=%v", name, err, valid)
		}
	}
}

func TestNoDefaultNetwork(t *testing.T) {
	for _, none := range []bool{false, true} {
		args, err := commandLine(hypervisor.Spec{NoDefaultNetwork: none}, false)
		if err != nil || slices.Contains(args, "-netdev") == none {
			t.Errorf("NoDefaultNetwork %v: got %q, error %v", none, args, err)
		}
	}
}
