#!/bin/bash
# Builds the disk image of the tiny guest: Debian's cloud kernel, busybox and a
# counter. Each counter value is fsynced to disk before it is published on the
# serial console and over HTTP on port 80.
#
#   tiny.sh OUTPUT [nfs|xen [SUITE]]
#
# With "nfs", the guest also has the NFS client and the ledger program. With "xen", it
# boots under both Xen and QEMU. It then has the generic kernel, because PV GRUB cannot
# decompress the cloud kernel. SUITE selects another Debian release than the host's.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

output=$1
here=$(cd "$(dirname "$0")" && pwd)
# Skip the build if the output is newer than its sources.
if [[ -e $output && -z $(find "$here" -newer "$output") ]]; then
	exit 0
fi
"$here/../../scripts/need.sh" cpio=cpio mkfs.ext4=e2fsprogs sfdisk=fdisk grub-mkimage=grub-common \
	/usr/lib/grub/i386-pc/boot.img=grub-pc-bin xz=xz-utils

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
kernel=linux-image-cloud-amd64
[[ ${2-} != xen ]] || kernel=linux-image-amd64
DEBIAN=${3:+$3/amd64} "$here/packages.sh" "$work/debian" $kernel busybox-static

# The guest runs entirely from its initramfs.
init=$work/init
mkdir -p "$init"/{bin,dev,etc,proc,run,sys,www}
busybox=$work/debian/bin/busybox
[[ -e $busybox ]] || busybox=$work/debian/usr/bin/busybox
cp "$busybox" "$init/bin/busybox"
"$here/workload.sh" "$init"
ln -s ../bin/busybox "$init/bin/sh"

modules=(virtio_pci virtio_blk virtio_net virtio_mem virtio_balloon af_packet button evdev efivarfs)
mib=24
if [[ ${2-} == nfs ]]; then
	modules+=(nfsv4)
	mib=32
	(cd "$here" && CGO_ENABLED=0 GOARCH=amd64 go build -trimpath -ldflags '-s -w' -o "$init/bin/ledger" ./ledger)
elif [[ ${2-} == xen ]]; then
	modules+=(xen-blkfront xen-netfront)
fi
"$here/modules.sh" "$work/debian" "$init/modules" "${modules[@]}"

boot=$work/boot
mkdir "$boot"
(cd "$init" && find . | cpio --quiet -o -H newc -R 0:0 | gzip -1) >"$boot/initrd.img"
cp "$work"/debian/boot/vmlinuz-* "$boot/vmlinuz"

options="quiet panic=1 mitigations=off random.trust_cpu=on no_timer_check cryptomgr.notests nokaslr"
if [[ ${2-} == xen ]]; then
	mkdir "$boot/grub"
	printf '%s\n' "linux /vmlinuz console=hvc0 $options" "initrd /initrd.img" boot >"$boot/grub/grub.cfg"
	# These files are for direct kernel boot, and for a disk without a partition table.
	cp "$boot/vmlinuz" "$output.kernel"
	cp "$boot/initrd.img" "$output.initrd"
	mkfs.ext4 -q -F -d "$boot" "$output.ext4" "${mib}M" >/dev/null
fi
"$here/disk.sh" "$output" "$boot" "$mib" vmlinuz initrd.img "console=ttyS0 $options" 1
