// Package bootdisk builds disks that boot an app image in its own machine.
//
// A disk has everything that a PC BIOS needs to start Linux on any server: a boot sector, a kernel,
// an initramfs with the init process (internal/image/guestinit) and kernel modules, and the app's
// files as the root file system. Fetching images (container/rootfs) and storing them (image) happen
// elsewhere.
//
//	kernel, err := bootdisk.FindKernel("/")
//	err = bootdisk.Build(ctx, file, bootdisk.Contents{Kernel: kernel, Tree: dir, Config: …})
//
// See docs/decisions/0048.
package bootdisk
