#!/bin/bash
# Installs any missing Debian packages and reports which ones.
#
#   scripts/need.sh PROOF=PACKAGE...
#
# PROOF is a command name or an absolute path. If it exists, PACKAGE is considered
# installed. Without root, the script prints the install command and fails.
set -euo pipefail

missing=() described=()
for pair in "$@"; do
	proof=${pair%%=*}
	if [[ $proof == /* ]]; then
		[[ -e $proof ]] && continue
	elif PATH=$PATH:/usr/sbin:/sbin command -v "$proof" >/dev/null; then
		continue
	fi
	missing+=("${pair#*=}")
	described+=("$proof (Debian: ${pair#*=})")
done
[[ ${#missing[@]} -eq 0 ]] && exit 0

if ! command -v apt-get >/dev/null; then
	echo "need: install the packages of your distribution that provide these programs and files:" >&2
	printf '  %s\n' "${described[@]}" >&2
	exit 1
fi
if [[ $(id -u) -ne 0 ]]; then
	echo "need: these Debian packages are missing: install them with: sudo apt-get install ${missing[*]}" >&2
	exit 1
fi
echo "need: installing missing Debian packages: ${missing[*]}" >&2
log=$(mktemp)
trap 'rm -f "$log"' EXIT
# This package would start a firewall on the host. The tests run it in a network namespace.
if [[ " ${missing[*]} " == *" firewalld "* && -d /run/systemd/system ]]; then
	systemctl mask firewalld.service
fi
export DEBIAN_FRONTEND=noninteractive
if ! { apt-get update && apt-get install --yes --no-install-recommends "${missing[@]}"; } >"$log" 2>&1; then
	cat "$log" >&2
	echo "need: installing ${missing[*]} failed: see above" >&2
	exit 1
fi
# This package starts an NFS server on the host. Argon runs its own for each share.
if [[ " ${missing[*]} " == *" nfs-ganesha-vfs "* && -d /run/systemd/system ]]; then
	systemctl disable --now nfs-ganesha.service
fi
# These packages start servers on the host. The tests run their own.
for pair in prometheus=prometheus caddy=caddy nginx-light=nginx; do
	if [[ " ${missing[*]} " == *" ${pair%=*} "* && -d /run/systemd/system ]]; then
		systemctl disable --now "${pair#*=}.service"
	fi
done
# This package starts an SSH server on the host. The tests run their own on loopback.
if [[ " ${missing[*]} " == *" openssh-server "* && -d /run/systemd/system ]]; then
	systemctl disable --now ssh.socket ssh.service
fi
