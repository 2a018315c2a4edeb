# This is the script of TestAppSharesOnDebian. It follows share-host.sh.

must argon share create home --size 512MiB --replicas 1
must argon share show home
server=$(echo "$out" | sed -n 's/^address *\([0-9.]*\).*/\1/p'):2049

step "share files between instances and users"
must argon app run web /tmp/image.tar --instances 2 --stop-timeout 1s --share home:/data -- sleep 9999
must argon app run user --image web --user 1000 --stop-timeout 1s --share home:/data -- sh -c "$writer" /data/held
must argon app exec web --instance 1 -- sh -c 'echo one >/data/one'
expect '^one$' argon app exec web --instance 2 -- sh -c 'echo two >/data/two && cat /data/one'
expect '^two$' argon app exec web --instance 1 -- cat /data/two
must argon app exec user -- sh -c 'echo user >/data/user'
expect '^1000$' argon app exec web --instance 1 -- stat -c %u /data/user
expect '^0$' argon app exec user -- stat -c %u /data/one
expect 'Permission denied' argon app exec user -- sh -c 'echo user >/data/one'

step "copy files"
must argon cp -a /image/bin share/home:/copied
must argon cp share/home:/copied /tmp/copied
must cmp /image/bin/sh /tmp/copied/sh

step "mount read-only"
must argon app run reader --image web --stop-timeout 1s --share home:/data,ro -- sleep 9999
expect '^one$' argon app exec reader -- cat /data/one
expect 'Read-only file system' argon app exec reader -- touch /data/new
must argon app rm reader --force --yes

step "mount on the server"
expect 'not empty' argon share mount home /image
mkdir -p /sbin
must argon share mount home /srv/home --fstab
expect '^one$' cat /srv/home/one
expect 'nfs4 .*hard' grep /srv/home /proc/mounts
expect '^home /srv/home argon ' cat /etc/fstab
must /sbin/mount.argon home /srv/home
must sh -c 'echo server >/srv/home/server'
expect '^server$' argon app exec user -- cat /data/server
expect 'server s1 at /srv/home' argon share rm home --yes
# NAT gives workloads the server's addresses, so the mount must not admit those.
expect 'connection refused' dial 602 "$server"
expect 'are open' sh -c 'cd /srv/home && argon share unmount home /srv/home'

step "connect from a privileged port"
expect 'connection refused' argon app exec user -- dial 600 "$server"
expect '^connected' argon app exec web --instance 1 -- dial 600 "$server"

step "protect the host's devices"
expect 'Read-only file system' argon app exec web --instance 1 -- chmod 600 /dev/null
expect 'Read-only file system' argon app exec web --instance 1 -- chmod 600 /proc/1/fd/0
expect 'Read-only file system' argon app exec web --instance 1 -- chmod 444 /proc/version
must cat /sys/devices/pci0000:00/0000:00:00.0/vendor
expect 'No such file' argon app exec web --instance 1 -- cat /sys/devices/pci0000:00/0000:00:00.0/vendor
expect '^666$' stat -c %a /dev/null
must argon app exec user -- sh -c 'echo discarded >/dev/null'

step "restart the file server"
eventually opened argon app logs user
must argon app restart home
must argon app exec user -- touch /dev/shm/signal
eventually written argon app logs user
expect '^before after$' argon app exec web --instance 1 -- sh -c 'echo $(cat /data/held)'
must argon app exec user -- sh -c 'echo again >/data/user'
expect 'connection refused' argon app exec user -- dial 601 "$server"

step "refuse to remove a share that is in use"
expect 'user.*web' argon share rm home --yes
must argon app rm user --force --yes

step "remove instances that wait for a stopped share"
must argon app run blocked --image web --stop-timeout 1s --share home:/data -- sh -c "$writer" /data/blocked
eventually opened argon app logs blocked
must argon app stop home
must argon app exec blocked -- touch /dev/shm/signal
sleep 5
prints written argon app logs blocked && fail "a write to a stopped share completed"
must argon app rm blocked web --force --yes
must argon share unmount home /srv/home --force
grep /srv/home /proc/mounts /etc/fstab && fail "the server's mount remains"
step "wait for the instances to disappear"
for _ in $(seq 30); do [ -z "$(leftovers)" ] || sleep 1; done
[ -z "$(leftovers)" ] || fail "left after the removal: $(leftovers)"

step "start an instance while the share is stopped"
must argon app run late --image web --stop-timeout 1s --share home:/data --no-wait -- sh -c 'cat /data/one && exec sleep 9999'
eventually 'mount share home' argon app show late
echo "$out" | grep '^problem'
step "start the share"
must argon app start home
eventually 'one$' argon app logs late

step "remove the share"
must argon app rm late --force --yes
must argon share rm home --yes

step "run a Compose project whose services share a volume"
mkdir /tmp/shop
cat >/tmp/shop/compose.yaml <<'EOF'
x-service: &service {image: web, stop_grace_period: 1s, mem_limit: 64m, volumes: [files:/data]}
services:
  writer: {<<: *service, command: [sh, -c, 'echo shared >/data/file; exec sleep 9999']}
  reader: {<<: *service, command: [sh, -c, 'until cat /data/file; do sleep 1; done; exec sleep 9999']}
volumes:
  files: {x-argon: {size: 512MiB, replicas: 1}}
EOF
must argon apply -f /tmp/shop
eventually 'shared$' argon app logs shop-reader
must argon delete -f /tmp/shop --volumes --yes
step done
