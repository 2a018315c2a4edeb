#!/bin/bash
# Runs a command on Debian 13, without emulation: in its own root file system, on this kernel.
#
#   test/debian13.sh COMMAND [ARGUMENT...]
#
# The root file system is kept in build/debian13. It starts with git and make only, so the Makefile
# must install everything else, as it does on a user's host. It shares this tree, /tmp, and Go with
# its caches. The script requires root.
set -euo pipefail
cd "$(dirname "$0")/.."
if ((EUID)); then
	echo "debian13.sh: root privileges required" >&2
	exit 1
fi
scripts/need.sh mmdebstrap=mmdebstrap
mkdir -p build
root=$(realpath -m build/debian13)

create() {
	rm -rf "$root.new"
	mmdebstrap --quiet --variant=minbase --include=git,make,ca-certificates --dpkgopt=force-unsafe-io \
		--dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' trixie "$root.new" >/dev/null
	printf '#!/bin/sh\nexit 101\n' >"$root.new/usr/sbin/policy-rc.d" # Packages must not start services.
	chmod +x "$root.new/usr/sbin/policy-rc.d"
	touch "$root.new/go.mod" # The pattern ./... skips other modules.
	mv "$root.new" "$root"
}
{
	flock 9
	[[ -d $root ]] || create
} 9>"$root.lock"

# The host may be behind a proxy with its own CA.
install -D -m 644 /etc/ssl/certs/ca-certificates.crt "$root/etc/ssl/host.crt"
export SSL_CERT_FILE=/etc/ssl/host.crt
cp /etc/resolv.conf /etc/hosts "$root/etc/"
PATH=$(scripts/go.sh):$PATH
shared=$(go env GOROOT GOMODCACHE GOCACHE)
export PATH=${shared%%$'\n'*}/bin:/usr/sbin:/usr/bin

# A chroot would not do, because a process in a chroot cannot create user namespaces.
# shellcheck disable=SC2016
exec unshare --mount --propagation private bash -euc '
	root=$1 shared=$2 tree=$PWD
	shift 2
	mount --bind "$root" "$root"
	for dir in /dev /proc /sys; do mount --rbind $dir "$root$dir"; done
	mount -o remount,bind,ro "$root/dev" # Packages would give /dev/kvm to a group that the host does not have.
	mount -t tmpfs -o mode=755 tmpfs "$root/run"
	while read -r dir; do
		mkdir -p "$dir" "$root$dir"
		mount --bind "$dir" "$root$dir"
	done <<<"/tmp
$shared
$tree"
	cd "$root"
	pivot_root . mnt
	umount -l mnt
	cd "$tree"
	exec "$@"
' - "$root" "$shared" "$@"
