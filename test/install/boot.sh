#!/bin/bash
# Boots systemd from a root file system in new namespaces. systemd is PID 1 of the
# container, so killing it stops the whole server, which simulates a power failure.
#
#   boot.sh ROOT
#
# /proc/sys and /sys are read-only so that the container cannot change the host's kernel settings.
# /proc/sys/net belongs to the network namespace of its user, and stays writable.
set -euo pipefail
root=$1
name=argon-install-$$
for hierarchy in systemd unified; do
	mkdir -p /sys/fs/cgroup/$hierarchy/$name 2>/dev/null && echo $$ >/sys/fs/cgroup/$hierarchy/$name/cgroup.procs || true
done
exec unshare --mount --pid --fork --kill-child --uts --ipc --net --cgroup bash -euc '
	root=$1
	mount --make-rprivate /
	mount --rbind "$root" "$root"
	cd "$root"
	mount -t proc proc proc
	mount --bind proc/sys/net proc/sys/net
	mount --rbind proc/sys proc/sys
	mount -o remount,bind,ro proc/sys
	mount -t sysfs -o ro sysfs sys
	if [[ $(stat -f -c %T /sys/fs/cgroup) == cgroup2fs ]]; then
		mount -t cgroup2 cgroup2 sys/fs/cgroup
	else
		mount -t tmpfs tmpfs sys/fs/cgroup
		mkdir sys/fs/cgroup/{unified,systemd}
		mount -t cgroup2 cgroup2 sys/fs/cgroup/unified
		mount -t cgroup -o none,name=systemd systemd sys/fs/cgroup/systemd
	fi
	mount -t tmpfs -o mode=755 tmpfs dev
	for device in null zero full random urandom tty net/tun kvm fuse loop-control; do
		[[ -e /dev/$device ]] || continue
		mkdir -p "$(dirname "dev/$device")"
		touch "dev/$device"
		mount --bind "/dev/$device" "dev/$device"
	done
	for n in {0..255}; do mknod dev/loop$n b 7 $n; done
	mkdir dev/{pts,shm}
	mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
	ln -s pts/ptmx dev/ptmx
	mount -t tmpfs tmpfs dev/shm
	mount -t tmpfs -o mode=755 tmpfs run
	mount -t tmpfs tmpfs tmp
	pivot_root . media
	umount -l media
	exec env -i container=argon PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin /sbin/init
' - "$root"
