package vmimport

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const (
	proxmoxContainerExample = `#a comment: with a colon
arch: amd64
cpulimit: 1.5
features: nesting=1,keyctl=1
hostname: dns
memory: 1024
mp0: local:vm-1-disk-1,mp=/data,backup=1,size=2G
mp1: /mnt/nas,mp=/nas
net0: name=lan,bridge=vmbr0,hwaddr=BC:24:11:00:00:01,ip=192.0.2.7/24,ip6=auto,tag=5,type=veth
rootfs: local:vm-1-disk-0,size=512M
startup: order=2
swap: 0
lxc.cgroup2.devices.allow: c 10:200 rwm
lxc.cgroup2.devices.allow: c 226:0 rwm
future: value

[before]
cores: 9
`
	incusContainerExample = `{type: container, snapshots: [a], config: {container: {architecture: aarch64,
  expanded_config: {environment.A: b, image.os: debian, limits.cpu: 0-2, limits.memory: 50%, limits.processes: "500",
    security.privileged: "true", volatile.eth0.hwaddr: "00:16:3e:00:00:02"},
  expanded_devices: {eth0: {type: nic, network: br0}, gpu: {type: gpu}, root: {type: disk, path: /, pool: default}}}}}`
)

func TestContainerSettingsAreImportedOrNoted(t *testing.T) {
	for _, tt := range []struct {
		format           argonv1.DefinitionFormat
		definition, spec string
		notes            []string
	}{
		{
			argonv1.DefinitionFormat_DEFINITION_FORMAT_PROXMOX_CONTAINER, proxmoxContainerExample,
			`cpus: 2 memory_bytes: 1073741824 disk_bytes: 2684354560 start_order: 2 limits{cpu_percent: 150}
			networks{mac: "bc:24:11:00:00:01" addresses: "192.0.2.7"} container{system: true own_network_config: true}`,
			[]string{"keyctl", "future", "10:200", "226:0", "privileged", "mp0", "mp1", "becomes eth0", "bridge", "tag", "snapshots"},
		},
		{
			argonv1.DefinitionFormat_DEFINITION_FORMAT_INCUS, incusContainerExample,
			`cpus: 3 memory_bytes: 1073741824 disk_bytes: 8589934592 limits{} model{architecture: ARCHITECTURE_AARCH64}
			networks{mac: "00:16:3e:00:00:02"} container{system: true own_network_config: true environment: "A=b" pids_limit: 500}`,
			[]string{"snapshots", "limits.cpu", "limits.memory", "security.privileged", "eth0 network", "gpu", "1 GiB"},
		},
	} {
		res, err := Convert(&argonv1.ConvertMachineDefinitionRequest{Format: tt.format, Definition: []byte(tt.definition)})
		must(t, err)
		want := &argonv1.MachineSpec{}
		must(t, prototext.Unmarshal([]byte(tt.spec), want))
		if !proto.Equal(res.GetSpec(), want) {
			t.Errorf("got %v, want %v", res.GetSpec(), want)
		}
		all := strings.Join(res.GetNotes(), "\n")
		for _, word := range tt.notes {
			if !strings.Contains(all, word) || len(res.GetNotes()) != len(tt.notes) {
				t.Fatalf("want one note for each of %q, got:\n%s", tt.notes, all)
			}
		}
	}
}
