package bootcheck

import (
	"testing"

	"google.golang.org/protobuf/proto"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
)

func TestInspectForXen(t *testing.T) {
	needFUSE(t)
	const grub = "touch grub/grub.cfg vmlinuz-6; "
	type findings = peerv1.CheckXenBootResponse
	for _, tt := range []struct {
		name, script string
		want         *findings
	}{
		{"unknown kernel", grub, &findings{}},
		{"boot partition", grub + "mv * ..", &findings{}},
		{"own boot loader", "mkdir xen; touch xen/pvboot-x86_64.elf", &findings{}},
		{"grub2 directory", grub + "mv grub grub2", &findings{LacksGrubConfig: true}},
		{"no Xen", grub + "echo CONFIG_X86=y >config-6", &findings{LacksPvKernel: true, LacksPvhKernel: true}},
		{"only PVH", grub + `printf 'CONFIG_XEN=y\n# CONFIG_XEN_PV is not set' >config-6`, &findings{LacksPvKernel: true}},
		{"second kernel", grub + "echo CONFIG_X86=y >config-6; touch vmlinux-3; echo CONFIG_XEN=y >config-3", &findings{}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			disk := buildDisk(t, "mkdir -p root/boot/grub; (cd root/boot; "+tt.script+"); /usr/sbin/mkfs.ext2 -qF -d root disk 1M")
			if got, err := NewChecker().InspectForXen(t.Context(), disk); err != nil || !proto.Equal(got, tt.want) {
				t.Errorf("InspectForXen = {%v}, %v; want {%v}", got, err, tt.want)
			}
		})
	}
}
