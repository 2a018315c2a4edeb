// Package bootdisk makes disks that boot the images of programs, each in a machine of its own.
//
// What lives here: a disk with all that a PC's BIOS needs to start Linux from it, on any server:
// a boot sector, a kernel, an initial file system with the first process (internal/image/guestinit) and
// the kernel's drivers, and the program's files as the root. What must not: where images come from
// (container/rootfs) and are kept (image).
//
//	kernel, err := bootdisk.FindKernel("/")
//	err = bootdisk.Make(ctx, file, bootdisk.Contents{Kernel: kernel, Tree: dir, Order: …})
//
// See docs/decisions/0048.
package bootdisk
