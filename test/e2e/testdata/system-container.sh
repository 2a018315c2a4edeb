# This is the script of TestSystemContainerOnDebian. It follows share-host.sh, and $archive names the root file system.

in_container() { argon machine exec os -- sh -c "$1"; }

step "create a system container"
argon machine create os --container --image "$archive" --memory 256MiB --disk 1GiB --replicas 1 --timeout 20m || fail "create"
rm "$archive"

step "wait for systemd"
in_container 'until test -e /run/systemd/private; do sleep 1; done; systemctl is-system-running --wait' || fail "$(in_container 'systemctl --failed')"
must argon machine exec os -- systemd-run --wait -p DynamicUser=yes -p PrivateNetwork=yes true

step "keep to the memory limit"
in_container 'dd if=/dev/zero of=/dev/null bs=400M count=1' && fail "the container exceeded its memory"

step "use up the container's inotify instances"
echo 20 >/proc/sys/fs/inotify/max_user_instances
in_container 'for i in $(seq 20); do systemd-run -q tail -f /etc/hostname; done; sleep 10' || fail "start the watchers"
expect 'inotify cannot be used' argon machine exec os -- timeout 5 tail -f /etc/hostname
touch /tmp/watched
out=$(timeout 5 /usr/bin/tail -f /tmp/watched 2>&1)
[ -z "$out" ] || fail "the host has no inotify instance left: $out"

step "shut down"
must argon machine stop os
expect 'Powering off' argon machine console os
must argon machine rm os --yes
step done
