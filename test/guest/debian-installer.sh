#!/bin/bash
# Builds a CD of Debian's own installer, with answers to all that it asks until the disk has its
# file systems. It loads the rest of itself from a mirror, and speaks on the serial console.
#
#   debian-installer.sh OUTPUT HOST:PORT
set -euo pipefail

output=$1 mirror=$2
here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck source=/dev/null
"$here/packages.sh" "$work/debian" "debian-installer-$(. /etc/os-release && echo "$VERSION_ID")-netboot-amd64"
mkdir "$work/cd"
cp "$work"/debian/usr/lib/debian-installer/images/*/amd64/text/debian-installer/amd64/{linux,initrd.gz} "$work/cd"

cat >"$work/preseed.cfg" <<EOF
d-i debian-installer/locale string C
d-i keyboard-configuration/xkb-keymap select us
d-i netcfg/get_hostname string installed
d-i mirror/country string manual
d-i mirror/http/hostname string $mirror
d-i mirror/http/directory string /debian
d-i mirror/http/proxy string
d-i passwd/root-password-crypted password !!
d-i passwd/make-user boolean false
d-i clock-setup/ntp boolean false
d-i time/zone string UTC
d-i partman-auto/method string regular
d-i partman-auto/choose_recipe select atomic
d-i partman-partitioning/confirm_write_new_label boolean true
d-i partman/choose_partition select finish
d-i partman/confirm boolean true
d-i partman/confirm_nooverwrite boolean true
EOF
(cd "$work" && echo preseed.cfg | cpio --quiet -o -H newc | gzip) >>"$work/cd/initrd.gz"
"$here/cd.sh" "$output" "$work/cd" linux initrd.gz "console=ttyS0 quiet mitigations=off no_timer_check priority=critical DEBIAN_FRONTEND=text"
