#!/bin/bash
# Builds the tiny guest (see tiny.sh) for another architecture. The kernel and the initramfs are also
# written to OUTPUT.kernel and OUTPUT.initrd.
#
#   foreign.sh OUTPUT aarch64|ppc64le|riscv64|s390x
#
# The s390x disk has no boot loader, because zipl runs only on s390x.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

output=$1 arch=$2
here=$(cd "$(dirname "$0")" && pwd)
if [[ -e $output && -z $(cd "$here" && find foreign.sh tiny-* counter -newer "$output") ]]; then
	exit 0
fi
"$here/../../scripts/need.sh" cpio=cpio sfdisk=fdisk grub-mkimage=grub-common xz=xz-utils mkfs.vfat=dosfstools mcopy=mtools
work=$(mktemp -d)
trap 'rm -rf "$work" "$output.new"' EXIT

case $arch in
aarch64) debian=bookworm/arm64 goarch=arm64 console=ttyAMA0 packages=(linux-image-cloud-arm64 grub-efi-arm64-bin) ;;
ppc64le) debian=bookworm/ppc64el goarch=ppc64le console=hvc0 packages=(linux-image-powerpc64le grub-ieee1275-bin) ;;
riscv64) debian=trixie/riscv64 goarch=riscv64 console=ttyS0 packages=(linux-image-riscv64) ;;
s390x) debian=bookworm/s390x goarch=s390x console=ttysclp0 packages=(linux-image-s390x) ;;
esac
DEBIAN=$debian "$here/packages.sh" "$work/debian" busybox-static "${packages[@]}"

init=$work/init boot=$work/boot
mkdir -p "$init"/{bin,dev,etc,proc,run,sys,www} "$boot"
find "$work/debian" -path '*/bin/busybox' -exec cp {} "$init/bin/" \;
ln -s busybox "$init/bin/sh"
"$here/workload.sh" "$init" $goarch
"$here/modules.sh" "$work/debian" "$init/modules" virtio_pci virtio_blk virtio_net af_packet button evdev
(cd "$init" && find . | cpio --quiet -o -H newc -R 0:0 | gzip -1) | tee "$output.initrd" >"$boot/initrd"
cat "$work"/debian/boot/vmlinu?-* | tee "$output.kernel" >"$boot/kernel"

options="console=$console quiet panic=1 mitigations=off cryptomgr.notests"
grub() { # grub PLATFORM FILE
	printf '%s\n' 'search.file /initrd root' "linux /kernel $options" 'initrd /initrd' boot >"$work/grub.cfg"
	grub-mkimage -O "$1" -d "$work/debian/usr/lib/grub/$1" -o "$2" -p / -c "$work/grub.cfg" part_msdos fat search linux boot
}
disk=$output.new
truncate -s 68M "$disk"
partitions=('start=1MiB, size=64MiB, type=ef' 'size=1MiB, type=da')
case $arch in
aarch64)
	mkdir -p "$boot/EFI/BOOT"
	grub arm64-efi "$boot/EFI/BOOT/BOOTAA64.EFI"
	;;
ppc64le)
	partitions+=('start=66MiB, size=1MiB, type=41, bootable') # a PReP boot partition
	grub powerpc-ieee1275 "$work/core.elf"
	dd if="$work/core.elf" of="$disk" bs=1M seek=66 conv=notrunc status=none
	;;
riscv64)
	mkdir "$boot/extlinux"
	printf '%s\n' 'label linux' 'linux /kernel' 'initrd /initrd' "append $options" >"$boot/extlinux/extlinux.conf"
	;;
esac
printf '%s\n' 'label: dos' "${partitions[@]}" | sfdisk --quiet "$disk"
mkfs.vfat --offset 2048 "$disk" 65536 >/dev/null 2>&1
mcopy -s -i "$disk@@1M" "$boot"/* ::/
mv "$disk" "$output"
