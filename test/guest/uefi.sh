#!/bin/bash
# Builds a UEFI-only disk image of the tiny guest: an EFI system partition with
# shim, GRUB, the kernel and the initramfs. The boot loaders and the kernel are signed
# by Debian. The initramfs includes this host's efibootmgr and tpm2-tools.
# Requires no privileges.
#
#   uefi.sh OUTPUT TINY
#
# TINY is the image built by tiny.sh.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

output=$1 tiny=$2
here=$(cd "$(dirname "$0")" && pwd)
# Skip the build if the output is newer than its sources.
if [[ -e $output && -z $(find "$here" "$tiny" -newer "$output") ]]; then
	exit 0
fi
"$here/../../scripts/need.sh" debugfs=e2fsprogs sfdisk=fdisk mkfs.vfat=dosfstools mcopy=mtools \
	cpio=cpio tpm2=tpm2-tools efibootmgr=efibootmgr

gap=1 esp=64 extra=1 # MiB
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

dd if="$tiny" of="$work/part1" bs=1M skip=1 status=none
for file in vmlinuz initrd.img; do
	debugfs -R "dump /$file $work/$file" "$work/part1" 2>/dev/null
done

tools=("$(command -v tpm2)" "$(command -v efibootmgr)" /usr/lib/x86_64-linux-gnu/libtss2-tcti-device.so.0)
mkdir -p "$work/tools/bin"
cp "${tools[@]:0:2}" "$work/tools/bin"
{ ldd "${tools[@]}" | sed -n 's#^\s.*[[:space:]]\(/[^ ]*\) (.*#\1#p; s#^\s\(/[^ ]*\) (.*#\1#p'; echo "${tools[2]}"; } |
	sort -u | xargs cp --parents -L -t "$work/tools"
(cd "$work/tools" && find . | cpio --quiet -o -H newc -R 0:0 | gzip -1) >>"$work/initrd.img"

"$here/packages.sh" "$work/debian" shim-signed grub-efi-amd64-signed
cat >"$work/grub.cfg" <<'CFG'
search --file /vmlinuz --set root
linux /vmlinuz console=ttyS0 quiet panic=1 mitigations=off random.trust_cpu=on no_timer_check cryptomgr.notests nokaslr
initrd /initrd.img
boot
CFG

truncate -s ${esp}M "$work/esp"
mkfs.vfat -F 32 "$work/esp" >/dev/null
mmd -i "$work/esp" ::/EFI ::/EFI/BOOT ::/EFI/debian
mcopy -i "$work/esp" "$work/debian/usr/lib/shim/shimx64.efi.signed" ::/EFI/BOOT/BOOTX64.EFI
mcopy -i "$work/esp" "$work/debian/usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed" ::/EFI/BOOT/grubx64.efi
mcopy -i "$work/esp" "$work/grub.cfg" ::/EFI/debian/
mcopy -i "$work/esp" "$work/vmlinuz" "$work/initrd.img" ::/

truncate -s $((gap + esp + extra))M "$work/disk"
printf 'label: dos\nstart=%dMiB, size=%dMiB, type=ef\nstart=%dMiB, size=%dMiB, type=da\n' \
	$gap $esp $((gap + esp)) $extra | sfdisk --quiet "$work/disk"
dd if="$work/esp" of="$work/disk" bs=1M seek=$gap conv=notrunc,sparse status=none

# Write to a temporary file and rename it, so that the output appears atomically.
cp --sparse=always "$work/disk" "$output.new"
mv "$output.new" "$output"
