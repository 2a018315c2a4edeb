package bootdisk

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// FindKernel uses the first root directory that contains a kernel with modules, and picks the
// newest kernel there.
func TestFindKernel(t *testing.T) {
	own, system := t.TempDir(), t.TempDir()
	if _, err := FindKernel(own, system); !errors.Is(err, ErrNoKernel) {
		t.Errorf("with no kernel: got %v, want ErrNoKernel", err)
	}
	install := func(root, version, file string, age time.Duration) {
		t.Helper()
		write(t, filepath.Join(root, "lib/modules", version, "modules.builtin"), nil)
		path := filepath.Join(root, file)
		write(t, path, nil)
		since := time.Now().Add(-age)
		if err := os.Chtimes(path, since, since); err != nil {
			t.Fatal(err)
		}
	}
	install(system, "6.9", "boot/vmlinuz-6.9", time.Hour)
	install(system, "6.10", "lib/modules/6.10/vmlinuz", time.Minute)
	write(t, filepath.Join(system, "boot/vmlinuz-7.0"), nil) // no modules
	if k, err := FindKernel(own, system); err != nil || filepath.Base(k.Modules) != "6.10" || filepath.Base(k.File) != "vmlinuz" {
		t.Errorf("got %v, %v", k, err)
	}
	install(own, "5.1", "boot/vmlinuz-5.1", 24*time.Hour)
	if k, err := FindKernel(own, system); err != nil || k.File != filepath.Join(own, "boot/vmlinuz-5.1") {
		t.Errorf("got %v, %v", k, err)
	}
}

func TestParseLinux(t *testing.T) {
	good := make([]byte, 100*sectorSize)
	copy(good[magicAt:], "HdrS")
	good[setupSectorsAt], good[versionAt], good[versionAt+1], good[flagsAt] = 39, 0x0f, 2, loadedHigh
	binary.LittleEndian.PutUint64(good[prefAddressAt:], 16*mib)
	binary.LittleEndian.PutUint32(good[initSizeAt:], 50*mib+1)
	l, err := parseLinux(good)
	if err != nil || len(l.setup) != setupSize || len(l.rest) != 60*sectorSize || l.free != 66*mib+4096 {
		t.Fatalf("got %d and %d bytes, free from %d, %v", len(l.setup), len(l.rest), l.free, err)
	}
	l.setBootParams(" quiet ", loadRegion{to: 5, size: 6})
	if at := int(binary.LittleEndian.Uint32(l.setup[commandLineAt:])) - setupAt; string(l.setup[at:at+6]) != "quiet\x00" {
		t.Errorf("unexpected command line %q", l.setup[at:at+6])
	}
	for name, corrupt := range map[string]func([]byte) []byte{
		"not a kernel": func([]byte) []byte { return []byte("#!/bin/sh") },
		"no magic":     func(b []byte) []byte { b[magicAt] = 0; return b },
		"old protocol": func(b []byte) []byte { b[versionAt] = 9; return b },
		"truncated":    func(b []byte) []byte { return b[:30*sectorSize] },
		"too large":    func(b []byte) []byte { b[prefAddressAt+4] = 1; return b },
	} {
		if _, err := parseLinux(corrupt(slices.Clone(good))); err == nil {
			t.Errorf("%s: accepted as a kernel", name)
		}
	}
}

// Each module appears once, after its dependencies. Built-in modules have no file.
func TestDrivers(t *testing.T) {
	dir := t.TempDir()
	for name, needs := range map[string]string{
		"virtio_pci": "virtio,virtio_ring", "virtio-blk": "virtio", "virtio": "virtio_ring", "virtio_ring": "", "ext4": "", "unused": "", "xfs": "libcrc32c,virtio", "libcrc32c": "",
	} {
		write(t, filepath.Join(dir, "kernel", name+".ko"), module(needs))
	}
	write(t, filepath.Join(dir, "modules.builtin"), []byte("kernel/drivers/net/virtio_net.ko\nkernel/fs/isofs/isofs.ko\n"))
	list, forXFS, err := Kernel{Modules: dir}.drivers()
	if err != nil {
		t.Fatal(err)
	}
	names := func(list []driver) string {
		var names []string
		for _, d := range list {
			names = append(names, d.name)
		}
		return strings.Join(names, " ")
	}
	if got := names(list) + ", " + names(forXFS); got != "virtio_ring virtio virtio_pci virtio_blk ext4, libcrc32c xfs" {
		t.Errorf("got %s", got)
	}
	if err := os.Remove(filepath.Join(dir, "kernel/ext4.ko")); err != nil {
		t.Fatal(err)
	}
	if _, _, err := (Kernel{Modules: dir}).drivers(); err == nil || !strings.Contains(err.Error(), "no driver ext4") {
		t.Errorf("with a missing driver: got error %v", err)
	}
}

// module returns a minimal ELF module that declares the given dependencies.
func module(needs string) []byte {
	info, names := "license=GPL\x00depends="+needs+"\x00", "\x00.modinfo\x00"
	var file bytes.Buffer
	put := func(v any) { _ = binary.Write(&file, binary.LittleEndian, v) } // writes to a Buffer never fail
	const header, section = 64, 64
	text := uint64(header + 3*section)
	put(elf.Header64{
		Ident: [16]byte{0x7f, 'E', 'L', 'F', byte(elf.ELFCLASS64), byte(elf.ELFDATA2LSB), byte(elf.EV_CURRENT)},
		Type:  uint16(elf.ET_REL), Machine: uint16(elf.EM_X86_64), Version: 1, Shoff: header, Ehsize: header, Shentsize: section, Shnum: 3, Shstrndx: 2,
	})
	put(elf.Section64{})
	put(elf.Section64{Name: 1, Type: uint32(elf.SHT_PROGBITS), Off: text, Size: uint64(len(info))})
	put(elf.Section64{Type: uint32(elf.SHT_STRTAB), Off: text + uint64(len(info)), Size: uint64(len(names))})
	file.WriteString(info + names)
	return file.Bytes()
}

func write(t *testing.T, path string, data []byte) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, data, 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestFindKernelInUnpackedDebian13Package(t *testing.T) {
	root := t.TempDir()
	want := Kernel{filepath.Join(root, "boot/vmlinuz-6.12"), filepath.Join(root, "usr/lib/modules/6.12")}
	write(t, want.File, nil)
	write(t, filepath.Join(want.Modules, "modules.builtin"), nil)
	if got, err := FindKernel(root); got != want {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}
