package bootdisk

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Kernel is a distribution-installed Linux kernel for machines.
type Kernel struct {
	// File is the kernel image and Modules is its module directory.
	File, Modules string
}

// ErrNoKernel indicates that no guest kernel is installed.
var ErrNoKernel = errors.New("no guest kernel on this server: install one (Debian: linux-image-cloud-amd64, Ubuntu: " +
	"linux-image-virtual, Fedora: kernel-core)")

// FindKernel returns the most recently installed kernel under the first of the given root
// directories that contains a kernel. Pass "/" to find the kernels that the distribution installed.
// It returns ErrNoKernel if there is no kernel.
func FindKernel(roots ...string) (Kernel, error) {
	for _, root := range roots {
		drivers, err := filepath.Glob(filepath.Join(root, "lib/modules/*"))
		if len(drivers) == 0 { // An unpacked package of a current distribution lacks the link from lib to usr/lib.
			drivers, err = filepath.Glob(filepath.Join(root, "usr/lib/modules/*"))
		}
		if err != nil {
			return Kernel{}, err
		}
		var last Kernel
		var since time.Time
		for _, dir := range drivers {
			for _, file := range []string{filepath.Join(dir, "vmlinuz"), filepath.Join(root, "boot/vmlinuz-"+filepath.Base(dir))} {
				if about, err := os.Stat(file); err == nil && about.ModTime().After(since) {
					last, since = Kernel{file, dir}, about.ModTime()
				}
			}
		}
		if last.File != "" {
			return last, nil
		}
	}
	return Kernel{}, ErrNoKernel
}

// Offsets of the setup header fields in the x86 boot protocol
// (https://docs.kernel.org/arch/x86/boot.html#details-of-header-fields).
const (
	setupSectorsAt = 0x1f1
	magicAt        = 0x202
	versionAt      = 0x206
	loaderAt       = 0x210
	flagsAt        = 0x211
	ramdiskAt      = 0x218
	heapEndAt      = 0x224
	commandLineAt  = 0x228
	prefAddressAt  = 0x258
	initSizeAt     = 0x260
	headerEnd      = 0x264

	loadedHigh, canUseHeap = 0x01, 0x80
	// minProtocolVersion is the first version of the x86 boot protocol in which the kernel declares
	// how much memory it needs during startup.
	minProtocolVersion = 0x20a
	undefinedLoaderID  = 0xff // boot loader without an assigned ID
)

// linux is a kernel image that is ready to be loaded.
type linux struct {
	// The setup field is setupSize bytes long.
	setup, rest []byte
	// The free field is the lowest address above the memory that the kernel uses during startup.
	free uint32
}

// parseLinux splits a kernel image into its setup code and the rest.
func parseLinux(file []byte) (linux, error) {
	le := binary.LittleEndian
	if len(file) < headerEnd || string(file[magicAt:magicAt+4]) != "HdrS" ||
		le.Uint16(file[versionAt:]) < minProtocolVersion || file[flagsAt]&loadedHigh == 0 {
		return linux{}, errors.New("not an x86 Linux kernel image")
	}
	size := (int(file[setupSectorsAt]) + 1) * sectorSize
	if size > stackTop || size > len(file) {
		return linux{}, errors.New("kernel image is damaged: invalid setup size")
	}
	l := linux{setup: make([]byte, setupSize), rest: file[size:]}
	copy(l.setup, file[:size])
	const page = 4096
	free := (le.Uint64(file[prefAddressAt:]) + uint64(le.Uint32(file[initSizeAt:])) + page - 1) / page * page
	if free > 1<<30 {
		return linux{}, fmt.Errorf("kernel requires too much memory to start (%d bytes)", free)
	}
	l.free = uint32(free)
	return l, nil
}

// setBootParams sets the kernel's command line and the location of its initramfs.
func (l linux) setBootParams(commandLine string, ramdisk loadRegion) {
	le := binary.LittleEndian
	l.setup[loaderAt] = undefinedLoaderID
	l.setup[flagsAt] |= canUseHeap
	le.PutUint32(l.setup[ramdiskAt:], ramdisk.to)
	le.PutUint32(l.setup[ramdiskAt+4:], ramdisk.size)
	le.PutUint16(l.setup[heapEndAt:], stackTop-0x200)
	le.PutUint32(l.setup[commandLineAt:], setupAt+stackTop)
	copy(l.setup[stackTop:], strings.TrimSpace(commandLine)+"\x00")
}
