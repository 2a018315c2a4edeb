package qemu

import (
	"bytes"
	"context"
	"errors"
	"image/png"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/tpm"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/internal/volume/volumetest"
)

// attachVolume adds another volume with the given content to the guest's spec.
func (w *fixture) attachVolume(bus hypervisor.Bus, content []byte) *hypervisor.Disk {
	w.t.Helper()
	d := hypervisor.Disk{Slot: len(w.spec.Disks), Bus: bus, Socket: filepath.Join(w.dir, string(bus)), Export: "m"}
	other := &fixture{t: w.t, disk: volumetest.New(int64(len(content)>>20+2)<<20, 1), spec: hypervisor.Spec{Disks: []hypervisor.Disk{d}}}
	other.serveDisk()
	other.write(0, content)
	w.t.Cleanup(func() { _, _ = other.nbd.Close(), other.disk.Close() })
	w.spec.Disks = append(w.spec.Disks, d)
	return &w.spec.Disks[d.Slot]
}

func TestBootOrder(t *testing.T) {
	for name, c := range map[string]struct {
		model       hypervisor.Model
		first, then string
	}{
		"disk":        {hypervisor.Model{}, "booted", "booted"},
		"floppy":      {hypervisor.Model{Boot: hypervisor.FromFloppy, Chipset: hypervisor.Q35}, "floppy", "floppy"},
		"floppy once": {hypervisor.Model{BootOnce: hypervisor.FromFloppy}, "floppy", "booted"},
		"disk once":   {hypervisor.Model{Boot: hypervisor.FromFloppy, BootOnce: hypervisor.FromDisk}, "booted", "floppy"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newFixture(t)
			w.spec.Model = c.model
			w.spec.Model.FloppyDrive = true
			floppy := w.attachVolume(hypervisor.FloppyDrive, bytes.Replace(testBootSector(), []byte("booted"), []byte("floppy"), 1))
			floppy.Bytes = 1440 << 10
			g := w.start()
			console := openConsole(t, g)
			console.expect(c.first)
			if err := errors.Join(g.RemoveDisk(t.Context(), floppy.Slot), g.AddDisk(t.Context(), *floppy), g.Reset(t.Context())); err != nil {
				t.Fatal(err)
			}
			console.expect(c.then)
		})
	}
}

// Debian's Memtest86+ image boots from CD with BootOnce and draws its blue screen.
func TestMemtest(t *testing.T) {
	t.Parallel()
	cd, err := os.ReadFile("/usr/lib/memtest86+/memtest86+x64.iso")
	if err != nil {
		t.Skip("requires the memtest86+ package: ", err)
	}
	w := newFixture(t)
	w.spec.Model = hypervisor.Model{CDDrive: true, BootOnce: hypervisor.FromCD, Plain: true, Pointer: hypervisor.PS2, Display: hypervisor.Cirrus}
	w.attachVolume(hypervisor.CDDrive, cd)
	g := w.start()
	for deadline := time.Now().Add(testTimeout); time.Now().Before(deadline); time.Sleep(200 * time.Millisecond) {
		screen := must1(png.Decode(bytes.NewReader(must1(g.Screenshot(t.Context())))))
		if red, _, blue, _ := screen.At(20, screen.Bounds().Dy()*3/4).RGBA(); red == 0 && blue > 0x8000 {
			return
		}
	}
	t.Error("the screen is not blue")
}

// When the guest changes its TPM state, the state is written to the TPM's volume before the guest
// continues.
func TestTPMStatePersists(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath(tpm.Emulator); err != nil {
		t.Skip("needs swtpm: ", err)
	}
	w := newFixture(t)
	store := w.attachVolume(hypervisor.TPMStore, make([]byte, 512))
	g := w.start()
	openConsole(t, g).expect("booted")
	v := must1(nbdclient.Dial(t.Context(), store.Socket, nbdclient.Options{Export: store.Export}))
	defer v.Close()
	kept := make([]byte, tpm.VolumeBytes)
	must1(v.ReadAt(kept, 0))
	if state := must1(os.ReadFile(filepath.Join(w.spec.Dir, "tpm2-00.permall"))); !bytes.Contains(kept, state) {
		t.Error("the volume does not contain the TPM state written by the BIOS")
	}
}

// A guest without hotplug support gets the new vCPUs but does not accept the new memory.
func TestResize(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	w.spec.Hotplug = hypervisor.HotplugLimits{CPUs: 3, MemoryBytes: 256 << 20, BootMemoryBytes: w.spec.MemoryBytes}
	g, want := w.start(), hypervisor.Size{CPUs: 2, MemoryBytes: 128 << 20}
	for timeout := 100 * time.Millisecond; ; timeout *= 2 {
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		err := g.Resize(ctx, want)
		if cancel(); errors.Is(err, hypervisor.ErrRefused) {
			break
		}
		if err == nil || timeout > testTimeout {
			t.Fatalf("resize with memory that the guest does not accept: got %v, want ErrRefused", err)
		}
	}
	if got := must1(g.Size(t.Context())); got != want {
		t.Errorf("unexpected size %+v", got)
	}
}

func TestQEMUSupportsCPUModels(t *testing.T) {
	newFixture(t)
	known := strings.Fields(string(must1(exec.Command(x86Binary, "-cpu", "help").Output())))
	for name := range record.ProcessorModels() {
		if !slices.Contains(known, name) || !strings.HasPrefix(processor(hypervisor.Spec{Processor: hypervisor.Processor(name)}), name+",enforce") {
			t.Errorf("CPU model %s is unknown to QEMU or not requested with enforce", name)
		}
	}
}
