#!/bin/bash
# Builds a BIOS-bootable ISO image from a directory. See disk.sh for the arguments.
#
#   cd.sh OUTPUT ROOT KERNEL INITRD CMDLINE
set -euo pipefail

output=$1 root=$2 kernel=$3 initrd=$4 cmdline=$5
trap 'rm -f "$output.new"' EXIT
printf '%s\n' "linux (cd)/$kernel $cmdline" "initrd (cd)/$initrd" boot >"$root/grub.cfg"
grub-mkimage -O i386-pc-eltorito -o "$root/boot.img" -p '(cd)/' -c "$root/grub.cfg" biosdisk iso9660 linux boot
xorriso -as mkisofs -quiet -V SETUP -r -b boot.img -no-emul-boot -boot-load-size 4 -boot-info-table -o "$output.new" "$root"
mv "$output.new" "$output"
