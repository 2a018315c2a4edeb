#!/bin/bash
# Builds a BIOS-bootable disk image: GRUB in the post-MBR gap, an ext4 partition
# with a kernel, and an optional empty second partition. Requires no privileges,
# loop device or mount.
#
#   disk.sh OUTPUT ROOT MIB KERNEL INITRD CMDLINE [EXTRA_MIB]
#
# ROOT is the directory that populates the first partition, whose size is MIB MiB.
# KERNEL and INITRD are paths within ROOT. CMDLINE is the kernel command line.
# EXTRA_MIB is the size of the second partition.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

output=$1 root=$2 mib=$3 kernel=$4 initrd=$5 cmdline=$6 extra=${7:-0}
grub=/usr/lib/grub/i386-pc
gap=1 # MiB before the first partition

work=$(mktemp -d)
trap 'rm -rf "$work" "$output.new"' EXIT

# Embed the configuration in the GRUB core image, so that GRUB boots without a menu
# and reads only this file system.
cat >"$work/grub.cfg" <<EOF
linux (hd0,msdos1)/$kernel $cmdline
initrd (hd0,msdos1)/$initrd
boot
EOF
grub-mkimage -O i386-pc -o "$work/core.img" -p '(hd0,msdos1)/' -c "$work/grub.cfg" \
	biosdisk part_msdos ext2 linux boot
if (($(stat -c %s "$work/core.img") > gap * 1048576 - 512)); then
	echo "disk.sh: GRUB does not fit before the first partition" >&2
	exit 1
fi

# Write to a temporary file and rename it, so that the output appears atomically.
disk=$output.new
truncate -s $(((gap + mib + extra) * 1048576)) "$disk"
{
	echo "label: dos"
	echo "start=${gap}MiB, size=${mib}MiB, type=83, bootable"
	if ((extra)); then
		echo "start=$((gap + mib))MiB, size=${extra}MiB, type=da"
	fi
} | sfdisk --quiet "$disk"
# By default, the MBR boot code loads the core image from sector 1, so neither
# image needs patching.
dd if=$grub/boot.img of="$disk" bs=440 count=1 conv=notrunc status=none
dd if="$work/core.img" of="$disk" bs=512 seek=1 conv=notrunc status=none
mkfs.ext4 -q -d "$root" -E offset=$((gap * 1048576)) -F "$disk" "${mib}M"
mv "$disk" "$output"
