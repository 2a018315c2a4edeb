package vmimport

import (
	"archive/tar"
	"bytes"
	"cmp"
	"crypto/sha1"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// xenToolsConfig has the layout that xen-create-image writes.
const xenToolsConfig = `# Kernel + memory size
kernel      = '/boot/vmlinuz-6.1'
vcpus       = '2'
memory      = 512; pci = ["00:1a.0"]
root        = '/dev/xvda2 ro'
disk        = [
                  'phy:/dev/vg/swap,xvda1,w', # a comment, with "quotes"
                  'file:/home/xen/root#1,xvda2,w',
                  '/a.iso,,hdc,cdrom',
              ]
vif         = [ 'ip=192.0.2.1 ,mac=00:16:3E:00:00:01,bridge=xenbr0', '' ]
`

func TestXL(t *testing.T) {
	summary, disks, err := open(t, []byte(xenToolsConfig), "swap", "root#1")
	if must(t, err); !slices.Equal(disks, []string{"root#1", "swap"}) {
		t.Errorf("disks = %q", disks)
	}
	for _, want := range []string{"2 512 ", "00:16:3e:00:00:01 ]", `"/boot/vmlinuz-6.1" is not`, `"pci" is not`, `"root=/dev/xvda2 ro" applies`, `"/a.iso" is not`, `"xvda2" becomes xvda:`, `"xvda1" becomes xvdb:`} {
		if !strings.Contains(summary, want) {
			t.Errorf("%q is missing from %s", want, summary)
		}
	}
	expectError(t, `needs "/etc/passwd"`, []byte(`disk = ["/etc/passwd,raw,xvda"]`))
	expectError(t, `the value of "disk"`, []byte(`disk = ["a,raw,xvda"`))
	expectError(t, `at "import"`, []byte("import os\ndisk = []"))
	expectError(t, "unsupported type", []byte("type = 'arm'\ndisk = []"))
}

func TestXLModes(t *testing.T) {
	for config, want := range map[string]hardware.Platform{
		"":                            {XenMode: hardware.XenPV, PrefersXen: true, OnlyXen: true},
		"type = 'pvh'":                {XenMode: hardware.XenPVH, PrefersXen: true, OnlyXen: true},
		"builder = 'hvm'":             {XenMode: hardware.XenHVM, PrefersXen: true},
		"type = 'hvm'; bios = 'ovmf'": {},
	} {
		m := newMachine()
		if _, err := m.readXL(config); err != nil || hardware.PlatformOf(m.Spec) != want {
			t.Errorf("%s: %+v, %v", config, hardware.PlatformOf(m.Spec), err)
		}
	}
}

func TestParseXLDisk(t *testing.T) {
	for spec, want := range map[string]xlDisk{
		"/dev/vg/a,,hda":                                  {target: "/dev/vg/a", vdev: "hda"},
		"/by-path/pci-00:1f,raw,hda,rw":                   {target: "/by-path/pci-00:1f", format: "raw", vdev: "hda"},
		"format=qcow2, vdev=xvdb, access=rw, target=/a,b": {target: "/a,b", format: "qcow2", vdev: "xvdb"},
		"tap:qcow2:/a,ioemu:hdb,w":                        {target: "/a", format: "qcow2", vdev: "hdb"},
		",hdc:cdrom,r":                                    {vdev: "hdc", cdrom: true},
	} {
		if got := parseXLDisk(spec); got != want {
			t.Errorf("%s: %+v, want %+v", spec, got, want)
		}
	}
}

func xmlStruct(members ...string) (text string) {
	for pair := range slices.Chunk(members, 2) {
		text += "<member><name>" + pair[0] + "</name><value>" + pair[1] + "</value></member>"
	}
	return "<struct>" + text + "</struct>"
}

func xmlArray(values ...string) string {
	return "<array><data><value>" + strings.Join(values, "</value><value>") + "</value></data></array>"
}

func ovaXML() string {
	object := func(class, id string, fields ...string) string {
		return xmlStruct("class", class, "id", id, "snapshot", xmlStruct(fields...))
	}
	return "<value>" + xmlStruct("objects", xmlArray(
		object("VM", "Ref:0", "is_a_snapshot", "<boolean>1</boolean>"),
		object("VM", "Ref:1", "is_a_snapshot", "<boolean>0</boolean>", "VCPUs_at_startup", "3", "memory_dynamic_max", "8589934592",
			"VBDs", xmlArray("Ref:2", "Ref:3", "Ref:4"), "VIFs", xmlArray("Ref:5")),
		object("VBD", "Ref:2", "userdevice", "1", "type", "Disk", "VDI", "Ref:6"),
		object("VBD", "Ref:3", "userdevice", "3", "type", "CD", "empty", "<boolean>1</boolean>"),
		object("VBD", "Ref:4", "userdevice", "0", "type", "Disk", "VDI", "Ref:7"),
		object("VIF", "Ref:5", "MAC", "<string>02:00:00:00:00:05</string>"),
		object("VDI", "Ref:6", "virtual_size", "4"),
		object("VDI", "Ref:7", "virtual_size", "14"),
	)) + "</value>"
}

// xvaOf returns an XVA. Each chunk has the form NAME=CONTENT.
func xvaOf(t *testing.T, chunks ...string) []byte {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	add := func(name, content string) {
		must(t, w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content))}))
		_, err := io.WriteString(w, content)
		must(t, err)
	}
	add(xvaMetadata, ovaXML())
	for i, chunk := range chunks {
		name, content, _ := strings.Cut(chunk, "=")
		if add(name, content); i%2 == 0 {
			add(name+".checksum", fmt.Sprintf("%x", sha1.Sum([]byte(content))))
		} else {
			add(name+".xxhash", fmt.Sprintf("%016X", xxhash.Sum64String(content)))
		}
	}
	return out.Bytes() // The padding and the trailer are omitted, so that every prefix lacks data.
}

func TestXVA(t *testing.T) {
	// Chunk 1 is omitted because it is zero. Chunk 2 is a keepalive, which takes no space on the disk.
	whole := xvaOf(t, "Ref:6/00000000=DATA", "Ref:9/00000000=snap", "Ref:7/00000000=BOOT", "Ref:7/00000002=", "Ref:7/00000003=more", "Ref:7/00000004=..")
	summary, disks, err := open(t, whole)
	if must(t, err); !slices.Equal(disks, []string{"BOOT\x00\x00\x00\x00more..", "DATA"}) || !regexp.MustCompile(`^3 8192 .*02:00:00:00:00:05.*snapshots`).MatchString(summary) {
		t.Errorf("got %s and the disks %q", summary, disks)
	}
	for size := 256; size < len(whole); size += 256 {
		expectError(t, "the XVA is truncated", whole[:size])
	}
	expectError(t, "checksum is missing or wrong", bytes.Replace(whole, []byte("BOOT"), []byte("BOOM"), 1))
	expectError(t, "beyond the end", xvaOf(t, "Ref:7/00000000=BOOT", "Ref:7/99999999=far"))
	expectError(t, "out of order", xvaOf(t, "Ref:7/00000000=BOOT", "Ref:7/00000000=BOOT"))
}

func FuzzXenDefinitions(f *testing.F) {
	f.Add(xenToolsConfig)
	f.Add(ovaXML())
	f.Fuzz(func(t *testing.T, text string) {
		for _, format := range []argonv1.DefinitionFormat{argonv1.DefinitionFormat_DEFINITION_FORMAT_XL, argonv1.DefinitionFormat_DEFINITION_FORMAT_XVA} {
			res, _ := Convert(&argonv1.ConvertMachineDefinitionRequest{Format: format, Definition: []byte(text)})
			_, err := proto.Marshal(res)
			must(t, cmp.Or(err, hardware.Check(res.GetSpec().GetModel())))
		}
	})
}

func TestLibvirtPlatforms(t *testing.T) {
	for xml, want := range map[string]hardware.Platform{
		"<domain type='xen'><os><type>linux</type></os></domain>":              {XenMode: hardware.XenPV, PrefersXen: true, OnlyXen: true},
		"<domain type='kvm'><os><type arch='aarch64'>hvm</type></os></domain>": {Architecture: record.ARM64},
	} {
		m := newMachine()
		if _, err := m.readDomain([]byte(xml)); err != nil || hardware.PlatformOf(m.Spec) != want {
			t.Errorf("%s: %+v, %v", xml, hardware.PlatformOf(m.Spec), err)
		}
	}
}
