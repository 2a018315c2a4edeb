#!/bin/bash
# Builds an ISO image that installs the tiny guest (see tiny.sh) on the first disk found. The
# guest simulates a legacy system: it has Debian's generic kernel with drivers for physical
# hardware and no virtio drivers.
#
#   installer.sh OUTPUT
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

output=$1
here=$(cd "$(dirname "$0")" && pwd)
if [[ -e $output && -z $(find "$here" -newer "$output") ]]; then
	exit 0
fi
"$here/../../scripts/need.sh" cpio=cpio mkfs.ext4=e2fsprogs sfdisk=fdisk grub-mkimage=grub-common \
	/usr/lib/grub/i386-pc/cdboot.img=grub-pc-bin xz=xz-utils xorriso=xorriso

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"$here/packages.sh" "$work/debian" linux-image-amd64 busybox-static
busybox=$work/debian/bin/busybox
[[ -e $busybox ]] || busybox=$work/debian/usr/bin/busybox
disks=(ata_piix ahci sym53c8xx nvme sd_mod)

initial() { # initial FOLDER OUTPUT: adds busybox and packs an initramfs
	mkdir -p "$1"/{bin,dev,etc,proc,run,sys,www,cd}
	cp "$busybox" "$1/bin/busybox"
	ln -s ../bin/busybox "$1/bin/sh"
	(cd "$1" && find . | cpio --quiet -o -H newc -R 0:0 | gzip -1) >"$2"
}

mkdir -p "$work"/{guest,boot,setup,cd}
"$here/workload.sh" "$work/guest"
"$here/modules.sh" "$work/debian" "$work/guest/modules" "${disks[@]}" e1000 e1000e 8139cp pcnet32 ne2k-pci af_packet button evdev
initial "$work/guest" "$work/boot/initrd.img"
cp "$work"/debian/boot/vmlinuz-* "$work/boot/vmlinuz"
"$here/disk.sh" "$work/disk" "$work/boot" 32 vmlinuz initrd.img "console=ttyS0 quiet panic=1 mitigations=off no_timer_check cryptomgr.notests nokaslr" 1

cp "$here/setup-init" "$work/setup/init"
"$here/modules.sh" "$work/debian" "$work/setup/modules" "${disks[@]}" sr_mod isofs
initial "$work/setup" "$work/cd/setup.img"
cp "$work/boot/vmlinuz" "$work/cd/vmlinuz"
gzip -1 <"$work/disk" >"$work/cd/disk.gz"
"$here/cd.sh" "$output" "$work/cd" vmlinuz setup.img "console=ttyS0 quiet panic=1 mitigations=off no_timer_check cryptomgr.notests nokaslr"
