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

func TestSystemUUIDIsImported(t *testing.T) {
	const id = "8c5f7c1e-3b52-4d0a-9f11-0123456789ab"
	const libvirt = argonv1.DefinitionFormat_DEFINITION_FORMAT_LIBVIRT
	for _, tc := range []struct {
		format     argonv1.DefinitionFormat
		text, want string
	}{
		{argonv1.DefinitionFormat_DEFINITION_FORMAT_PROXMOX, "scsi0: disk\nsmbios1: base64=1,uuid=" + id, id},
		{libvirt, "<domain><uuid> " + strings.ToUpper(id) + " </uuid></domain>", id},
		{libvirt, "<domain><uuid>none</uuid></domain>", ""},
		{libvirt, "<domain><uuid>" + id + "</uuid><os><type arch='aarch64'/></os></domain>", ""},
	} {
		m := &Machine{converter: Convert}
		if _, err := m.convert(tc.format, strings.NewReader(tc.text), nil); err != nil || m.Spec.GetSystemUuid() != tc.want {
			t.Errorf("%s: got %q, %v; want %q", tc.text, m.Spec.GetSystemUuid(), err, tc.want)
		}
	}
}

func TestPlatformSettingsAreImportedOrNoted(t *testing.T) {
	for format, text := range map[argonv1.DefinitionFormat]string{
		argonv1.DefinitionFormat_DEFINITION_FORMAT_PROXMOX: "scsi0: disk\nostype: win10\ncpu: host,flags=+aes\n" +
			"machine: pc-q35-8.1+pve0\nwatchdog: model=i6300esb,action=poweroff",
		argonv1.DefinitionFormat_DEFINITION_FORMAT_LIBVIRT: `<domain><os><type machine="pc-q35-8.1"/></os><cpu mode="host-model"/>
			<features><hyperv/></features><devices><watchdog action="poweroff"/></devices></domain>`,
	} {
		res, err := Convert(&argonv1.ConvertMachineDefinitionRequest{Format: format, Definition: []byte(text)})
		m, notes := res.GetSpec().GetModel(), strings.Join(res.GetNotes(), "\n")
		if m.GetHyperV() != argonv1.HyperV_HYPER_V_ON || m.GetWatchdog() != argonv1.Watchdog_WATCHDOG_STOP ||
			!strings.Contains(notes, `CPU type "host`) || !strings.Contains(notes, "version 8.1") {
			t.Errorf("%v: got the model %v and the notes %q, %v", format, m, notes, err)
		}
	}
}
