#!/bin/bash
# Builds a Debian system with systemd, AppArmor and the packages that Argon recommends, but without
# Argon. OUTPUT is a directory with the files kernel, initrd and root.img. At each boot, the system
# mounts its second disk at /data, runs /data/script, and then runs a shell on the console.
#
#   kvm-server.sh OUTPUT SUITE [kvm|ceph]
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

output=$1 suite=$2
here=$(cd "$(dirname "$0")" && pwd)
[[ $output/root.img -nt $0 ]] && exit 0
"$here/../../scripts/need.sh" mmdebstrap=mmdebstrap mkfs.ext4=e2fsprogs
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root

options=(--dpkgopt=force-unsafe-io)
for path in /usr/share/{doc,locale,man} '/usr/lib/modules/*/kernel/'{sound,drivers/{gpu,media,net/{ethernet,wireless}}}; do
	options+=(--dpkgopt="path-exclude=$path/*")
done
[[ ${3:-} != ceph ]] || options+=("--include=ceph-mon,ceph-mgr,ceph-osd,ceph-mds,ceph-common,qemu-block-extra")
# shellcheck disable=SC2016
mmdebstrap --quiet --variant=minbase "${options[@]}" \
	--include=linux-image-amd64,initramfs-tools,systemd-sysv,udev,dbus,kmod,apparmor,procps,iproute2 \
	--include=qemu-system-x86,qemu-utils,ovmf,swtpm,runc,catatonit,e2fsprogs,xfsprogs,nfs-ganesha-vfs \
	--include=cryptsetup-bin,systemd-cryptsetup,tpm2-tools \
	--setup-hook='mkdir -p "$1/etc/initramfs-tools/conf.d"
		echo MODULES=list >"$1/etc/initramfs-tools/conf.d/argon"
		printf "%s\n" virtio_pci virtio_blk ext4 >"$1/etc/initramfs-tools/modules"' \
	"$suite" "$root" >/dev/null

mkdir -p "$output" "$root/data" "$root/etc/systemd/system.conf.d"
printf '%s\n' '/dev/vda / ext4 noatime 0 0' '/dev/vdb /data ext4 noatime 0 0' >"$root/etc/fstab"
: >"$root/etc/machine-id"
cat >"$root/etc/systemd/system/test-console.service" <<'UNIT'
[Service]
ExecStart=/bin/sh -c '/bin/sh /data/script; exec /bin/sh -i'
StandardInput=tty
UNIT
# A context switch costs about a millisecond here, so the Go runtime's short sleeps would use the whole CPU.
printf '%s\n' '[Manager]' TimerSlackNSec=20ms DefaultTimeoutStartSec=5min DefaultDeviceTimeoutSec=5min ShowStatus=no \
	>"$root/etc/systemd/system.conf.d/emulator.conf"
export SYSTEMD_LOG_LEVEL=err # systemctl warns that /proc is not mounted.
chroot "$root" systemctl --quiet add-wants multi-user.target test-console.service
chroot "$root" systemctl --quiet mask serial-getty@ttyS0.service getty.target systemd-firstboot.service \
	nfs-ganesha.service rpcbind.{service,socket} apt-daily{,-upgrade}.timer e2scrub_{all.timer,reap.service}
cp "$root"/boot/vmlinuz-* "$output/kernel"
cp "$root"/boot/initrd.img-* "$output/initrd"
mkfs.ext4 -q -F -d "$root" "$output/root.new" 24G >/dev/null
mv "$output/root.new" "$output/root.img"
