#!/bin/bash
# Builds a Debian system on which an Argon server can run inside an emulator. OUTPUT is a directory
# with the files kernel, initrd and root.img, and for Xen also the file xen. See server-init.
#
#   server.sh OUTPUT xen|arm64 SUITE
#
# The packages are only extracted, so the build runs no foreign code.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

output=$1 kind=$2 suite=$3
here=$(cd "$(dirname "$0")" && pwd)
if [[ $output/root.img -nt $0 && $output/root.img -nt $here/server-init ]]; then
	exit 0
fi
"$here/../../scripts/need.sh" mmdebstrap=mmdebstrap mkfs.ext4=e2fsprogs cpio=cpio depmod=kmod
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root init=$work/init

case $kind in
xen) arch=amd64 packages=xen-system-amd64,grub-xen-host,qemu-system-xen,qemu-system-x86 ;;
arm64) arch=arm64 packages=runc ;;
esac
mmdebstrap --quiet --variant=extract --architectures=$arch --include='?essential' \
	--include=busybox-static,kmod,iproute2,e2fsprogs,linux-image-$arch,$packages "$suite" "$root"
version=$(ls "$root/lib/modules")
rm -rf "$root"/usr/share/{doc,locale,man} "$root/lib/modules/$version"/kernel/{sound,drivers/{gpu,media,net/{ethernet,wireless}}}
depmod -b "$root" "$version"
cp "$root/usr/share/base-passwd/passwd.master" "$root/etc/passwd"
cp "$root/usr/share/base-passwd/group.master" "$root/etc/group"
echo xen-qemuuser-range-base:x:131072:65534::/nonexistent:/usr/sbin/nologin >>"$root/etc/passwd"
mkdir -p "$output" "$root"/{data,var/log/xen,var/lib/xen} "$init"/{bin,dev,root}

"$here/modules.sh" "$root/lib/modules/$version" "$init/modules" virtio_pci virtio_blk virtio_net crc32c_generic ext4
cp "$root/bin/busybox" "$init/bin/"
cp "$here/server-init" "$init/init"
cp "$here/server-init" "$root/init"
(cd "$init" && find . | cpio --quiet -o -H newc -R 0:0) >"$output/initrd"
cp "$root"/boot/vmlinuz-* "$output/kernel"
[[ $kind != xen ]] || gzip -dc "$root"/boot/xen-*.gz >"$output/xen"
mkfs.ext4 -q -F -d "$root" "$output/root.new" 2G >/dev/null
mv "$output/root.new" "$output/root.img"
