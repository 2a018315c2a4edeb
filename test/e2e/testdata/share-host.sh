# This script starts a cluster on an emulated host, and defines helpers for the script that follows it. It runs in
# busybox's shell.

step() { echo "=== $(cut -d ' ' -f 1 /proc/uptime) s: $*"; }

fail() {
	echo "FAIL: $*"
	ps -o pid,stat,args | grep -v ' [IS]W<* *\['
	grep -v step=probe /tmp/server.log | tail -n 20
	exit 1
}

# must COMMAND... fails the test unless the command succeeds within two minutes. Like the functions
# below, it leaves the command's output in $out.
must() { out=$(timeout 120 "$@" 2>&1) || fail "$*: $out"; }

# prints PATTERN COMMAND... reports whether the command's output matches the pattern.
prints() {
	pattern=$1
	shift
	out=$(timeout 120 "$@" 2>&1)
	echo "$out" | grep -Eq "$pattern"
}

expect() { prints "$@" || fail "$*: got $out"; }

eventually() {
	deadline=$(($(date +%s) + 120))
	until prints "$@"; do
		[ "$(date +%s)" -lt $deadline ] || fail "$*: got $out"
		sleep 2
	done
}

# leftovers lists the host's veth devices and the processes of all containers.
leftovers() {
	ip -o link | grep -o '^[0-9]*: [^ ]*@'
	for process in /proc/[0-9]*; do
		ns=$(readlink "$process/ns/pid") && [ "$ns" != "$(readlink /proc/1/ns/pid)" ] && echo "$process $(cat "$process/comm")"
	done
}

# The writer keeps the file in its argument open. When it is signaled, it writes to the file and
# calls fsync.
writer='exec 3>"$0" && echo before >&3 && echo opened || exit
until [ -e /dev/shm/signal ]; do sleep 1; done
echo after >&3 && dd if=/dev/null conv=fsync >&3 && echo written
exec sleep 9999'

step "start a cluster"
mount -o remount,size=4g /
mkdir -p /etc /run /var/lib /image/bin
echo 0123456789abcdef0123456789abcdef >/etc/machine-id
hostname s1
# Images need ID-mapped mounts, which tmpfs does not support.
truncate -s 8G /disk
must mkfs.ext4 -q /disk
must mount -o loop /disk /var/lib
must insmod /loadable/*-nbd.ko
ip link set dummy0 up
ip address add 192.0.2.1/24 dev dummy0
argon server --address 192.0.2.1 >/tmp/server.log 2>&1 &
daemon=$!
eventually unconfigured argon status
must argon init --lease 30s
cp /bin/busybox /bin/dial /image/bin
for applet in sh cat chmod dd id sleep stat sync touch; do ln -s busybox /image/bin/$applet; done
tar -C /image -cf /tmp/image.tar .
