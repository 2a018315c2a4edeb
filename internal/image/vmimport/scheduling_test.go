package vmimport

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestStartSettingsAndHostResources(t *testing.T) {
	const proxmox, libvirt = argonv1.DefinitionFormat_DEFINITION_FORMAT_PROXMOX, argonv1.DefinitionFormat_DEFINITION_FORMAT_LIBVIRT
	for format, text := range map[argonv1.DefinitionFormat]string{
		proxmox: "scsi0: disk\nstartup: order=2,up=30,down=90\ntemplate: 1\naffinity: 4,5\nhugepages: 1024\nhostpci0: mapping=gpu\nusb0: host=0529:0001\n",
		libvirt: `<domain><cputune><vcpupin cpuset="4"/><vcpupin cpuset="5"/></cputune>
			<memoryBacking><hugepages><page size="1" unit="G"/></hugepages></memoryBacking>
			<devices><hostdev type="pci"/><hostdev type="usb"><source><vendor id="0x0529"/></source></hostdev></devices></domain>`,
	} {
		res, err := Convert(&argonv1.ConvertMachineDefinitionRequest{Format: format, Definition: []byte(text)})
		for _, want := range []string{`CPUs "4,5"`, "--huge-pages 1GiB", "pci", "0529"} {
			if !strings.Contains(strings.Join(res.GetNotes(), "\n"), want) {
				t.Errorf("%v: got %q, %v; want a note with %q", format, res.GetNotes(), err, want)
			}
		}
		s := res.GetSpec()
		if format == proxmox && (s.GetStartOrder() != 2 || s.GetStartDelay().GetSeconds() != 30 || s.GetStopTimeout().GetSeconds() != 90 || !s.GetTemplate()) {
			t.Errorf("the start settings are missing in %v", s)
		}
	}
}
