#!/bin/bash
# Builds a Debian disk image with the kernel, systemd, cloud-init, the guest agent,
# an SSH server and PostgreSQL. PostgreSQL keeps Debian's defaults, including fsync,
# except that JIT is off and user argon can connect to database argon over the
# network without a password.
#
#   debian.sh OUTPUT [old|xen]
#
# With "old", the image simulates a physical host: it has Debian's generic kernel without
# virtio drivers, and no cloud-init. Log in as root with the key OUTPUT.key.
#
# With "xen", the image boots with PV GRUB, and has no PostgreSQL service or guest agent.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

output=$1
here=$(cd "$(dirname "$0")" && pwd)
# Skip the build if the output is newer than its sources.
if [[ -e $output && -z $(find "$here" -newer "$output") ]]; then
	exit 0
fi
"$here/../../scripts/need.sh" mmdebstrap=mmdebstrap mkfs.ext4=e2fsprogs sfdisk=fdisk fakeroot=fakeroot \
	grub-mkimage=grub-common /usr/lib/grub/i386-pc/boot.img=grub-pc-bin

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck source=/dev/null
suite=$(. /etc/os-release && [[ $ID == debian ]] && echo "$VERSION_CODENAME" || echo stable)

export DISK=/dev/vda1 DRIVERS='virtio_pci virtio_blk virtio_net' VARIANT=${2-} KEY=
packages=linux-image-cloud-amd64,cloud-init,qemu-guest-agent
unneeded=(drivers/{net/ethernet,scsi})
if [[ $VARIANT == old ]]; then
	rm -f "$output.key"
	ssh-keygen -q -t ed25519 -N '' -f "$output.key"
	DISK=/dev/sda1 DRIVERS='ata_piix sd_mod e1000' KEY=$(cat "$output.key.pub")
	packages=linux-image-amd64
	unneeded=('*virtio' sound drivers/{gpu,iio,media,net/wireless,staging,usb} 'drivers/net/ethernet/[!i]')
elif [[ $VARIANT == xen ]]; then
	DISK=/dev/xvda1 DRIVERS='xen-blkfront xen-netfront'
	packages=linux-image-amd64,cloud-init # PV GRUB cannot decompress the cloud kernel.
	unneeded+=(sound drivers/{gpu,iio,media,net/wireless,staging,usb})
fi

# Setup hook, run before packages are installed: limit the initramfs to the required
# drivers, and prevent services from starting during the build.
cat >"$work/setup.sh" <<'EOF'
set -eu
root=$1
mkdir -p "$root/etc/initramfs-tools/conf.d" "$root/usr/sbin"
echo MODULES=list >"$root/etc/initramfs-tools/conf.d/argon"
echo COMPRESS=gzip >>"$root/etc/initramfs-tools/conf.d/argon"
printf '%s\n' $DRIVERS ext4 >"$root/etc/initramfs-tools/modules"
printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d"
chmod +x "$root/usr/sbin/policy-rc.d"
EOF

# Customize hook, run after all packages are installed.
cat >"$work/customize.sh" <<'EOF'
set -eu
root=$1
rm "$root/usr/sbin/policy-rc.d"
echo guest >"$root/etc/hostname"
echo "$DISK / ext4 defaults 0 1" >"$root/etc/fstab"
if [ -n "$KEY" ]; then
	mkdir -p "$root/root/.ssh" "$root/etc/cloud/cloud.cfg.d"
	echo "$KEY" >"$root/root/.ssh/authorized_keys"
	printf '%s\n' '[Match]' Name=eth0 '[Network]' DHCP=ipv4 >"$root/etc/systemd/network/card.network"
fi
# Of cloud-init only what is used: its parts are Python, and slow where processors
# are emulated. RSA keys take such a guest minutes.
cat >"$root/etc/cloud/cloud.cfg.d/90-guest.cfg" <<'CFG'
datasource_list: [NoCloud]
ssh_genkeytypes: [ed25519]
cloud_init_modules: [write-files, set_hostname, users-groups, ssh]
cloud_config_modules: [runcmd]
cloud_final_modules: [scripts-user]
CFG
for unit in apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer fstrim.timer \
	e2scrub_reap.service systemd-networkd-wait-online.service systemd-timesyncd.service; do
	ln -sf /dev/null "$root/etc/systemd/system/$unit"
done
chroot "$root" systemctl enable --quiet systemd-networkd.service serial-getty@ttyS0.service
version=$(ls "$root/etc/postgresql")
config=$root/etc/postgresql/$version/main
printf '%s\n' "listen_addresses = '*'" 'jit = off' >"$config/conf.d/argon.conf"
echo 'host argon argon all trust' >>"$config/pg_hba.conf"
chroot "$root" su postgres -c "pg_ctlcluster $version main start -- -o '-c listen_addresses='"
chroot "$root" su postgres -c 'createuser argon && createdb -O argon argon'
chroot "$root" su postgres -c "pg_ctlcluster $version main stop"
if [ "$VARIANT" = xen ]; then
	chroot "$root" systemctl disable --quiet postgresql.service serial-getty@ttyS0.service
	mkdir -p "$root/boot/grub"
	printf '%s\n' "linux /vmlinuz root=$DISK console=hvc0 quiet net.ifnames=0 mitigations=off cryptomgr.notests" \
		'initrd /initrd.img' boot >"$root/boot/grub/grub.cfg"
fi
EOF

# Exclude unneeded files, because the image is copied several times before it reaches
# the guest's disk. Skip fsync, because the build need not be crash-safe.
options=(--dpkgopt=force-unsafe-io)
for path in /usr/share/{doc,locale,man,i18n} /usr/lib/udev/hwdb.d \
	'/usr/lib/postgresql/*/lib/bitcode' '/usr/lib/*/lib'{LLVM,z3} \
	'/lib/modules/*/kernel/drivers/'{comedi,hid,infiniband,md,target} "${unneeded[@]/#//lib/modules/*/kernel/}" \
	'/lib/modules/*/kernel/fs/'{btrfs,ceph,f2fs,gfs2,nfs,nfsd,ocfs2,smb,xfs} \
	'/lib/modules/*/kernel/net/'{bridge,netfilter,sched,sctp,sunrpc}; do
	options+=(--dpkgopt="path-exclude=$path*")
done

mmdebstrap --quiet --variant=minbase \
	--include="$packages",initramfs-tools,systemd-sysv,systemd-resolved,udev,kmod,iproute2 \
	--include=openssh-server,postgresql \
	--setup-hook="sh $work/setup.sh \"\$1\"" \
	--customize-hook="sh $work/customize.sh \"\$1\"" \
	"${options[@]}" "$suite" "$work/root.tar" >/dev/null

# Preserve file ownership, using fakeroot when not running as root.
owners=(fakeroot --)
((EUID)) || owners=()
"${owners[@]}" bash -euc '
	mkdir "$1/root"
	tar -C "$1/root" -xf "$1/root.tar" --exclude="./dev/*"
	rm "$1/root.tar"
	"$2/disk.sh" "$3" "$1/root" 1000 vmlinuz initrd.img "root=$DISK console=ttyS0 quiet net.ifnames=0 mitigations=off no_timer_check"
' - "$work" "$here" "$output"
