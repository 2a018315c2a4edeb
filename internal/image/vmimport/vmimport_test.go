package vmimport

import (
	"archive/tar"
	"bytes"
	"crypto/md5"
	"encoding/binary"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/vmimport/vma"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// open imports a set of test files. The byte slice is the content of the first file. The remaining
// arguments are the names of additional files, each of which contains its own name. open fails the
// test if scratch files are left behind.
func open(t *testing.T, first []byte, others ...string) (summary string, disks []string, err error) {
	scratch := t.TempDir()
	defer func() { must(t, os.Remove(scratch)) }()
	t.Chdir(t.TempDir())
	must(t, os.WriteFile("first", first, 0o600))
	for _, name := range others {
		must(t, os.WriteFile(name, []byte(name), 0o600))
	}
	m, err := Open(t.Context(), append([]string{"first"}, others...), scratch, func(string) {}, Convert)
	if err != nil {
		return "", nil, err
	}
	defer m.Close()
	for _, u := range m.Uploads {
		var sent bytes.Buffer
		must(t, u.Write(&sent))
		data := sent.Bytes()
		if plain, _ := image.Decompress(&sent); plain != nil {
			data, err = io.ReadAll(plain)
			must(t, err)
		}
		disks = append(disks, string(data))
	}
	s, h := m.Spec, hardware.Resolve(m.Spec.GetModel())
	words := []string{record.FormatEnum(s.GetFirmware()), record.FormatEnum(h.GetChipset()), record.FormatEnum(h.GetDiskBus()), record.FormatEnum(h.GetNic()), record.FormatEnum(h.GetClock())}
	for _, n := range s.GetNetworks() {
		words = append(words, n.GetMac())
	}
	return fmt.Sprint(s.GetCpus(), s.GetMemoryBytes()>>20, words, slices.DeleteFunc(m.Notes, func(n string) bool { return strings.Contains(n, "UEFI") })), disks, nil
}

func expectError(t *testing.T, want string, first []byte, others ...string) {
	t.Helper()
	if _, _, err := open(t, first, others...); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%v, want %q", err, want)
	}
}

const domain = `<domain type='test'><name>web</name><memory unit='G'>2</memory><vcpu current='3'>8</vcpu>
<os><type arch='i686' machine='pc-q35-7.2'>hvm</type><loader readonly='yes' type='pflash'>/OVMF.fd</loader></os>
<features><acpi/></features><clock offset='localtime'/><devices>
<disk type='block'><driver type='raw'/><source dev='/etc/passwd'/><target dev='sda' bus='sata'/></disk>
<disk type='file'><source file='/images/root'/><target dev='sdb' bus='sata'/><boot order='2'/></disk>
<disk type='file' device='cdrom'><source file='/a.iso'/><target dev='sdc' bus='sata'/><boot order='1'/></disk>
<interface type='user'><mac address='52:54:00:00:00:0A'/><model type='ne2k_pci'/></interface>
<interface type='user'><mac address='52:54:00:00:00:02'/><model type='ne2k_pci'/></interface>
</devices></domain>`

func TestLibvirt(t *testing.T) {
	t.Chdir(t.TempDir())
	must(t, os.WriteFile("web.xml", []byte(domain), 0o600))
	dumped, err := exec.Command("virsh", "-q", "-c", "test:///default", "define web.xml; dumpxml web").Output()
	must(t, err)
	for _, text := range [][]byte{dumped, []byte(domain)} {
		got, disks, err := open(t, text, "more", "passwd", "root")
		want := `3 2048 [uefi q35 sata ne2k local 52:54:00:00:00:0a 52:54:00:00:00:02] [removable medium "/a.iso" is not imported ` +
			`version 7.2 of the machine type is not imported: the machine gets the newest]`
		if got != want || !slices.Equal(disks, []string{"root", "passwd", "more"}) {
			t.Errorf("%s, %q, %v", got, disks, err)
		}
	}
	expectError(t, `needs "/etc/passwd"`, dumped, "root")
	expectError(t, "two disks", []byte(strings.Replace(domain, "passwd", "root", 1)), "root")
	expectError(t, "unsupported CPU architecture", []byte(strings.Replace(domain, "i686", "mips", 1)))
}

const qmConf = `bios: ovmf
boot: order=ide2;scsi11;net0
cores: 2
sockets: 2
memory: 3072
ostype: win10
ide2: none,media=cdrom
net1: e1000=BC:24:11:00:00:02,bridge=vmbr1
net0: e1000=BC:24:11:00:00:01,bridge=vmbr0,firewall=1
scsi3: local:vm-100-disk-3,backup=0

[before]
memory: 1
`

// backup builds a VMA archive by hand, following the specification, because Debian has no vma tool.
// Each disk consists of an all-zero cluster, an all-zero block and a sector filled with the disk's
// number. The all-zero cluster is stored last in the archive.
func backup() []byte {
	be := binary.BigEndian
	head, blobs := make([]byte, 12288), []byte{0}
	put := func(at int, text string) {
		be.PutUint32(head[at:], uint32(len(blobs)))
		blobs = append(binary.LittleEndian.AppendUint16(blobs, uint16(len(text))), text...)
	}
	seal := func(b []byte, at int) []byte {
		sum := md5.Sum(b)
		copy(b[at:], sum[:])
		return b
	}
	copy(head, "VMA\x00\x00\x00\x00\x01")
	put(2044, "qemu-server.conf\x00")
	put(3068, qmConf)
	first, last := append([]byte("VMAE\x00\x00\x00\x04"), make([]byte, 504)...), append([]byte("VMAE"), make([]byte, 508)...)
	var data []byte
	for i, name := range []string{"efidisk0", "scsi10", "scsi11", "scsi2"} {
		id := i + 1
		put(4096+32*id, "drive-"+name+"\x00")
		be.PutUint64(head[4096+32*id+8:], 65536+4096+512)
		be.PutUint64(first[40+8*i:], 2<<48|uint64(id)<<32|1)
		be.PutUint64(last[40+8*i:], uint64(id)<<32)
		data = append(data, bytes.Repeat([]byte{'0' + byte(id)}, 4096)...)
	}
	be.PutUint32(head[48:], 12288)
	be.PutUint32(head[52:], uint32(len(blobs)))
	be.PutUint32(head[56:], 12800)
	return slices.Concat(seal(slices.Concat(head, blobs, make([]byte, 512-len(blobs))), 32), seal(first, 24), data, seal(last, 24))
}

func TestProxmox(t *testing.T) {
	whole := backup()
	z, err := zstd.NewWriter(nil)
	must(t, err)
	disk := func(id string) string { return string(make([]byte, 65536+4096)) + strings.Repeat(id, 512) }
	for _, file := range [][]byte{whole, z.EncodeAll(whole, nil)} {
		got, disks, err := open(t, file)
		if got != "4 3072 [uefi pc scsi e1000 local bc:24:11:00:00:01 bc:24:11:00:00:02] [disk scsi3 is not in the backup]" {
			t.Errorf("%s, %v", got, err)
		}
		if !slices.Equal(disks, []string{disk("3"), disk("4"), disk("2")}) {
			t.Error("the disks are not scsi11, scsi2 and scsi10")
		}
	}
	for _, n := range []int{100, 12800, 15000, len(whole) - 512} {
		expectError(t, "truncated", whole[:n])
	}
	for _, at := range []int{12400, 12800 + 41} {
		bad := slices.Clone(whole)
		bad[at]++
		expectError(t, "damaged", bad)
	}
	expectError(t, "damaged", slices.Concat(whole, whole[len(whole)-512:]))
}

const index = `name: web
optimized: false
type: virtual-machine
config:
  container:
    architecture: x86_64
    expanded_config:
      limits.cpu: 0-2,5
      limits.memory: 2GB
      security.secureboot: "false"
      volatile.eth0.hwaddr: 00:16:3e:00:00:01
    expanded_devices:
      eth1: {type: nic, hwaddr: "00:16:3e:00:00:02"}
      eth0: {type: nic, network: incusbr0}
      root: {type: disk, path: /, io.bus: nvme}
      data: {type: disk, source: data}
`

// The test data was exported by LXD 5.0.2 on Debian 12; Incus uses the same format. The disk
// contained "then" when the snapshot was taken.
//
//	lxc profile device add default root disk path=/ pool=default size=1MiB
//	lxc profile set default limits.memory=2GiB
//	lxc init web --empty --vm -c limits.cpu=3 -c security.secureboot=false
//	lxc config device add web eth0 nic nictype=p2p
//	lxc config device add web eth1 nic nictype=p2p hwaddr=00:16:3e:00:00:02
//	lxc config device add web vtpm tpm
//	lxc snapshot web monday
//	lxc export web lxd.tar.gz
func TestLXDExport(t *testing.T) {
	export, err := os.ReadFile("testdata/lxd.tar.gz")
	must(t, err)
	got, disks, err := open(t, export)
	must(t, err)
	const want = "3 2048 [uefi q35 virtio virtio utc 00:16:3e:4c:1e:02 00:16:3e:00:00:02] " +
		"[the snapshots are not imported the machine gets a new TPM"
	if !strings.HasPrefix(got, want) {
		t.Errorf("%s, want %s", got, want)
	}
	if len(disks) != 1 || len(disks[0]) != 1<<20 || strings.TrimRight(disks[0], "\x00") != "now." {
		t.Errorf("unexpected disks %.8q", disks)
	}
}

// The export archives in this test are built by hand, because LXD cannot generate them. LXD lacks
// some of the tested features, and does not produce the others with a storage pool of type "dir".
func TestIncus(t *testing.T) {
	export := func(index string) []byte {
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		for _, f := range [][2]string{{"index.yaml", index}, {"virtual-machine-snapshots/snap0.img", "then"}, {"virtual-machine.img", "now"}} {
			must(t, w.WriteHeader(&tar.Header{Name: "backup/" + f[0], Size: int64(len(f[1]))}))
			_, err := io.WriteString(w, f[1])
			must(t, err)
		}
		must(t, w.Close())
		return b.Bytes()
	}
	whole := export(index)
	got, disks, err := open(t, whole)
	if got != `4 1908 [uefi q35 nvme virtio utc 00:16:3e:00:00:01 00:16:3e:00:00:02] [device "data" is not imported]` || !slices.Equal(disks, []string{"now"}) {
		t.Errorf("%s, %q, %v", got, disks, err)
	}
	expectError(t, "unpack disk", whole[:len(whole)-1535])
	expectError(t, "--optimized-storage", export(strings.Replace(index, "false", "true", 1)))
	expectError(t, "lzop -d", []byte("\x89LZO\x00\r\n\x1a\n..."))
	expectError(t, "neither", export(strings.Replace(index, "virtual-machine", "custom", 1)))
}

// Whatever the machine definition contains, the resulting hardware model is valid.
func FuzzDescriptions(f *testing.F) {
	for _, text := range []string{domain, qmConf, index, proxmoxContainerExample, incusContainerExample} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		m := newMachine()
		_, _ = m.readDomain([]byte(text))
		_ = m.readIncusIndex(strings.NewReader(text))
		must(t, hardware.Check(m.Spec.GetModel()))
		_ = newMachine().readProxmoxContainer(text)
		m.readProxmox(text, []string{"ide0", "scsi11"})
		must(t, hardware.Check(m.Spec.GetModel()))
	})
}

// boundsChecker is a disk of the given size that discards writes and panics if one is out of range.
type boundsChecker int64

func (size boundsChecker) WriteAt(p []byte, off int64) (int, error) {
	if off < 0 || off+int64(len(p)) > int64(size) {
		panic("write out of range")
	}
	return len(p), nil
}

func FuzzVMA(f *testing.F) {
	f.Add(backup())
	f.Fuzz(func(t *testing.T, b []byte) {
		// Recompute the checksums. Otherwise the parser would reject every mutated input for its
		// wrong checksum.
		if b = slices.Clone(b); len(b) >= 13312 {
			for at, head := range map[int][]byte{32: b[:12800], 24: b[12800:13312]} {
				clear(head[at:][:16])
				sum := md5.Sum(head)
				copy(head[at:], sum[:])
			}
		}
		if a, err := vma.Open(bytes.NewReader(b)); err == nil {
			for _, d := range a.Devices {
				d.To = boundsChecker(d.Size)
			}
			_ = a.Extract(t.Context())
		}
	})
}
