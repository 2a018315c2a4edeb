#!/bin/bash
# Copies Debian kernel modules and their dependencies, numbered so that file name
# order is a valid load order. Built-in modules are skipped.
#
#   modules.sh KERNEL FOLDER MODULE...
#
# KERNEL is the directory into which the kernel package was extracted.
set -euo pipefail

kernel=$1 folder=$2
shift 2
mkdir -p "$folder"

unpack() { # unpack FILE: writes the uncompressed module to standard output
	case $1 in
	*.xz) xz -dc "$1" ;;
	*) cat "$1" ;;
	esac
}
n=10
add() {
	local module=$1 file needs
	file=$(find "$kernel" -name "$module.ko*" | head -n 1)
	if [[ -z $file ]] || compgen -G "$folder/*-$module.ko" >/dev/null; then
		return
	fi
	needs=$(unpack "$file" | grep -aoz '^depends=[^[:cntrl:]]*' | tr -d '\0' | sed 's/^depends=//; s/,/ /g')
	for need in $needs; do
		add "$need"
	done
	unpack "$file" >"$folder/$n-$module.ko"
	n=$((n + 1))
}
for module; do
	add "$module"
done
