#!/bin/bash
# Starts QEMU for an HVM domain, and works around faults of dm_restrict.
set -- @QEMU@ "$@"
# Xen 4.20 first runs "qemu -S" to probe its options, and does not wait for it to exit. The probe must
# not unlink its QMP socket, because the real QEMU may already have created another at the same path.
[ "$2" != -S ] || exec unshare --mount sh -c 'mount -t tmpfs none /run/xen && exec "$@"' - "$@"
# libxl limits files to 256 KiB, which kills QEMU 10 because its screen is a memfd. Allow 256 MiB.
ulimit -f 262144
# QEMU cannot reopen a disk for writing after a migration, because it has dropped its privileges.
for arg; do
	case $arg in file=/dev/nbd*media=disk*) arg=$arg,auto-read-only=off ;; esac
	set -- "$@" "$arg"
	shift
done
# A guest can make QEMU log without end, and nothing removes libxl's logs. Keep only the first 64 KiB, in the guest's directory.
log=$(readlink /proc/$$/fd/2)
[[ $log != /var/log/xen/qemu-dm-* ]] || rm "$log"
exec "$@" > >(stdbuf -o0 head -c 65536 >device-model.log; exec cat >/dev/null) 2>&1
