#!/bin/bash
# Builds an initramfs that runs a script under a Debian kernel in a host-like environment,
# with busybox, kernel modules and programs copied from this host.
#
#   host.sh OUTPUT KERNEL SCRIPT [PROGRAM | file:PATH | module:NAME]...
#
# KERNEL is a directory created by kernel.sh. Programs are copied to /bin, and their
# shared libraries keep the same paths as on this host. So do files and directories.
# Modules are loaded before the script runs.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

output=$1 kernel=$2 script=$3
shift 3
here=$(cd "$(dirname "$0")" && pwd)
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT

mkdir -p "$root"/{bin,dev,modules,proc,sys,tmp}
cp "$here/host-init" "$root/init"
cp "$script" "$root/script"
modules=(ext4 fuse loop overlay nbd)
for item in busybox "$@"; do
	case $item in
	module:*)
		modules+=("${item#module:}")
		continue
		;;
	file:*)
		path=${item#file:}
		(cd / && cp -LRp --parents "$path" "$root")
		;;
	*)
		path=$(command -v "$item")
		cp -L "$path" "$root/bin/"
		;;
	esac
	for library in $(ldd "$path" 2>/dev/null | grep -o '/[^ ]*' || true); do
		mkdir -p "$root$(dirname "$library")"
		cp -L "$library" "$root$library"
	done
done
"$here/modules.sh" "$kernel" "$root/modules" "${modules[@]}"
(cd "$root" && find . | cpio --quiet -o -H newc -R 0:0 | gzip -1) >"$output"
