# This is the script of TestNASOnDebian. It follows share-host.sh. The test sets $nfs_port and $smb_port.

nas=10.0.2.2
ip address add 10.0.2.15/24 dev eth0
ip link set eth0 up
must argon image import web /tmp/image.tar --format app
run() { must argon app run --image web --stop-timeout 1s "$@"; }

step "mount an NFS export"
must argon external-share create nfs --nfs $nas:/media --option port=$nfs_port
run one --share external/nfs:/data -- sh -c "$writer" /data/held
run two --user 1000 --share external/nfs/public:/data --share external/nfs/old:/old,ro -- sleep 9999
expect '^film$' argon app exec one -- cat /data/old
expect '^film$' argon app exec two -- cat /old
expect '^1000$' argon app exec two -- sh -c 'echo two >/data/two && stat -c %u /data/two'
expect 'nfs4 .*nosuid,nodev.*vers=4.1' argon app exec one -- cat /proc/mounts
expect 'Read-only file system' argon app exec two -- touch /old

step "mount an SMB share from a Compose file"
mkdir /project
cat >/project/compose.yaml <<EOF
x-argon: {memory: 128MiB}
services: {smb: {image: web, command: [sleep, "9999"], stop_grace_period: 1s, volumes: ["scans:/data"]}}
volumes:
  scans: {driver_opts: {type: cifs, device: //nas/scans, o: "addr=$nas,port=$smb_port,username=root,password=s3cret,uid=7,rw"}}
EOF
must argon apply -f /project
expect '^film 7$' argon app exec project-smb -- sh -c 'echo smb >/data/smb && echo $(cat /data/old; stat -c %u /data/smb)'
expect 'nothing to change' argon apply -f /project
grep -rq s3cret /var/lib/argon/guests /run/argon 2>/dev/null && fail "the password is stored in plain text"

step "report wrong settings"
echo 'wrong,password' >/tmp/password
must argon external-share create smb --smb //$nas/scans --option port=$smb_port --username root --password-file /tmp/password
run denied --share external/smb:/data --no-wait -- sleep 9999
eventually 'mount external share smb from .*: permission denied' argon app show denied
must argon external-share set smb --option port=$smb_port,typo
must argon app restart denied --no-wait
eventually 'option typo: invalid argument' argon app show denied
must argon app rm denied --force --yes

step "remove an instance that waits for an unreachable NAS"
eventually opened argon app logs one
run blocked --share external/nfs:/data -- sh -c "$writer" /data/blocked
eventually opened argon app logs blocked
run child --share external/nfs:/data -- sh -c "$writer" /data/child/blocked
eventually opened argon app logs child
expect ' /data/child nfs4 ' argon app exec child -- cat /proc/mounts
ip route add $nas/32 dev dummy0 # Packets are lost without an error.
must argon app exec one -- touch /dev/shm/signal
must argon app exec blocked -- touch /dev/shm/signal
must argon app exec child -- touch /dev/shm/signal
argon app exec project-smb -- touch /data/blocked >/dev/null 2>&1 &
sleep 5
prints written argon app logs one && fail "a write to an unreachable NAS completed"
must argon app rm blocked --force --yes
must argon app rm child --force --yes
must argon delete -f /project --yes

step "start an instance while the NAS is unreachable"
run late --share external/nfs:/data --no-wait -- sh -c 'cat /data/old && exec sleep 9999'
eventually 'mount external share nfs from .*: the file server is unreachable' argon app show late

step "continue when the NAS returns"
ip route del $nas/32
eventually 'film$' argon app logs late
eventually written argon app logs one

step "shut down while the NAS is unreachable"
ip route add $nas/32 dev dummy0
argon app exec two -- sh -c 'echo lost >/data/lost' >/dev/null 2>&1 &
sleep 2
kill $daemon
for _ in $(seq 120); do [ ! -e /proc/$daemon/exe ] || sleep 1; done
[ ! -e /proc/$daemon/exe ] || fail "the server has not exited"
[ -z "$(leftovers)" ] || fail "left after the shutdown: $(leftovers)"
step done
