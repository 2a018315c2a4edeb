#!/bin/bash
# Builds an ISO image of the Debian installer, preseeded up to the point where it downloads
# its remaining components from a mirror. The installer uses the serial console.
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
d-i debian-installer/locale string en_US.UTF-8
d-i keyboard-configuration/xkb-keymap select us
d-i netcfg/get_hostname string installed
d-i mirror/country string manual
d-i mirror/http/hostname string $mirror
d-i mirror/http/directory string /debian
d-i mirror/http/proxy string
EOF
(cd "$work" && echo preseed.cfg | cpio --quiet -o -H newc | gzip) >>"$work/cd/initrd.gz"
"$here/cd.sh" "$output" "$work/cd" linux initrd.gz "console=ttyS0 quiet mitigations=off no_timer_check priority=critical DEBIAN_FRONTEND=text"
