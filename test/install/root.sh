#!/bin/bash
# Builds the root file system of a minimal Debian 12 server, with only the packages
# that the Debian installer always installs.
#
#   root.sh DIRECTORY
set -euo pipefail
root=$1
[[ -e $root/etc/debian_version && $root -nt $0 ]] && exit 0
rm -rf "$root"
mkdir -p "$(dirname "$root")"
mmdebstrap --quiet --variant=important --dpkgopt=force-unsafe-io \
	--dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
	bookworm "$root" >/dev/null
touch "$root"
