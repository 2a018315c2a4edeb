#!/bin/bash
# Builds a Debian disk image for tests of shares. The guest has the NFS client, the ledger program,
# fio, stress-ng, git and SQLite. It runs a shell on the console instead of systemd, so that it
# boots within seconds under emulation.
#
#   share-client.sh OUTPUT
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

output=$1
here=$(cd "$(dirname "$0")" && pwd)
# Skip the build if the output is newer than its sources.
if [[ -e $output && -z $(find "$here" -newer "$output") ]]; then
	exit 0
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Installing the packages is the slow step, so its result is kept.
if [[ $0 -nt $output.tar ]]; then
	# shellcheck source=/dev/null
	suite=$(. /etc/os-release && [[ $ID == debian ]] && echo "$VERSION_CODENAME" || echo stable)
	options=(--dpkgopt=force-unsafe-io)
	for path in /usr/share/{doc,locale,man} '/usr/lib/*/lib'{LLVM,z3} '/usr/lib/*/dri'; do
		options+=(--dpkgopt="path-exclude=$path*")
	done
	mmdebstrap --quiet --variant=essential --include=busybox-static,fio,git,sqlite3,stress-ng \
		"${options[@]}" "$suite" "$work/root.tar" >/dev/null
	mv "$work/root.tar" "$output.tar"
fi
root=$work/root init=$work/init
mkdir -p "$root" "$init"/{bin,dev,root}
tar -C "$root" -xf "$output.tar" --exclude='./dev/*'
cp "$here/tiny-lease" "$root/lease"
(cd "$here" && CGO_ENABLED=0 GOARCH=amd64 go build -trimpath -ldflags '-s -w' -o "$root/bin/ledger" ./ledger)

"$here/packages.sh" "$work/kernel" linux-image-cloud-amd64
"$here/modules.sh" "$work/kernel" "$init/modules" virtio_pci virtio_blk virtio_net af_packet ext4 nfsv4
cp "$root/bin/busybox" "$init/bin/"
cp "$here/share-client-init" "$init/init"
(cd "$init" && find . | cpio --quiet -o -H newc -R 0:0 | gzip -1) >"$root/initrd.img"
cp "$work"/kernel/boot/vmlinuz-* "$root/vmlinuz"

"$here/disk.sh" "$output" "$root" 512 vmlinuz initrd.img \
	"console=ttyS0 quiet panic=1 mitigations=off random.trust_cpu=on no_timer_check cryptomgr.notests nokaslr"
