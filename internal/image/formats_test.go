package image

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/klauspost/compress/zstd"
)

// convert converts a raw disk to another format with qemu-img.
func convert(t testing.TB, raw []byte, options ...string) []byte {
	t.Helper()
	dir := t.TempDir()
	from, to := filepath.Join(dir, "a.raw"), filepath.Join(dir, "a")
	if err := os.WriteFile(from, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	args := append(append([]string{"convert", "-f", "raw", "-O"}, options...), from, to)
	if out, err := exec.Command("qemu-img", args...).CombinedOutput(); err != nil {
		t.Fatalf("qemu-img %v: %v\n%s", args, err, out)
	}
	b, err := os.ReadFile(to)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// pack compresses b with the named program.
func pack(t testing.TB, tool string, b []byte, args ...string) []byte {
	t.Helper()
	cmd := exec.Command(tool, append(args, "-c")...)
	cmd.Stdin = bytes.NewReader(b)
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v", tool, err)
	}
	return out
}

// oddReader returns at most 997 bytes per read.
type oddReader struct{ r io.Reader }

func (f oddReader) Read(p []byte) (int, error) { return f.r.Read(p[:min(len(p), 997)]) }

type entry struct {
	name string
	data []byte
}

func tarOf(t testing.TB, entries ...entry) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, e := range entries {
		if err := w.WriteHeader(&tar.Header{Name: e.name, Mode: 0o644, Size: int64(len(e.data)), Typeflag: tar.TypeReg}); err != nil {
			t.Fatal(err)
		}
		if _, err := w.Write(e.data); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// ovf returns an OVF descriptor for a machine with the given disks, in the style of VMware's tools.
func ovf(disks ...string) []byte {
	var b strings.Builder
	b.WriteString(`<?xml version="1.0" encoding="UTF-8"?>
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
 xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData"
 xmlns:vmw="http://www.vmware.com/schema/ovf"><References>`)
	for i, name := range disks {
		fmt.Fprintf(&b, `<File ovf:href="%s" ovf:id="file%d"/>`, name, i)
	}
	b.WriteString(`</References><DiskSection><Info>disks</Info>`)
	for i := range disks {
		fmt.Fprintf(&b, `<Disk ovf:capacity="4194304" ovf:diskId="vmdisk%d" ovf:fileRef="file%d"/>`, i, i)
	}
	b.WriteString(`</DiskSection><VirtualSystem ovf:id="web"><VirtualHardwareSection>
<Item><rasd:ResourceType>3</rasd:ResourceType><rasd:VirtualQuantity>3</rasd:VirtualQuantity></Item>
<Item><rasd:AllocationUnits>byte * 2^20</rasd:AllocationUnits><rasd:ResourceType>4</rasd:ResourceType><rasd:VirtualQuantity>1536</rasd:VirtualQuantity></Item>`)
	for i := len(disks) - 1; i >= 0; i-- { // the last disk is the boot disk
		fmt.Fprintf(&b, `<Item><rasd:HostResource>ovf:/disk/vmdisk%d</rasd:HostResource><rasd:ResourceType>17</rasd:ResourceType></Item>`, i)
	}
	b.WriteString(`<vmw:Config ovf:required="false" vmw:key="firmware" vmw:value="efi"/></VirtualHardwareSection></VirtualSystem></Envelope>`)
	return []byte(b.String())
}

func manifest(entries ...entry) entry {
	var b strings.Builder
	for _, e := range entries {
		fmt.Fprintf(&b, "SHA256(%s)= %x\n", e.name, sha256.Sum256(e.data))
	}
	return entry{"web.mf", []byte(b.String())}
}

func TestFormats(t *testing.T) {
	disk := rawDisk(4 * mib)
	var zst bytes.Buffer
	w, err := zstd.NewWriter(&zst)
	if err != nil {
		t.Fatal(err)
	}
	_, _ = w.Write(disk)
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	stream := convert(t, disk, "vmdk", "-o", "subformat=streamOptimized")
	description, file := entry{"web.ovf", ovf("web-disk1.vmdk")}, entry{"web-disk1.vmdk", stream}
	ova := tarOf(t, description, manifest(description, file), file)
	odd := withSnapshot(t, disk)
	for name, c := range map[string]struct {
		data   []byte
		format Format
	}{
		"qcow2, unaligned length":          {odd, QCOW2},
		"ova of a qcow2, unaligned length": {tarOf(t, entry{"web.ovf", ovf("d")}, entry{"d", odd}), OVA},
		"vmdk":                             {convert(t, disk, "vmdk"), VMDK},
		"tar.gz of a raw cloud image":      {pack(t, "gzip", sparseTar(t, disk)), Raw},
		"tar.xz of a qcow2":                {pack(t, "xz", tarOf(t, entry{"./disk.qcow2", odd})), QCOW2},
		"vmdk, streamOptimized":            {stream, VMDK},
		"vdi":                              {convert(t, disk, "vdi"), VDI},
		"vdi, static":                      {convert(t, disk, "vdi", "-o", "static=on"), VDI},
		"vhdx":                             {convert(t, disk, "vhdx"), VHDX},
		"ova":                              {ova, OVA},
		"raw.gz":                           {pack(t, "gzip", disk), Raw},
		"raw.xz":                           {pack(t, "xz", disk), Raw},
		"raw.bz2":                          {pack(t, "bzip2", disk), Raw},
		"raw.zst":                          {zst.Bytes(), Raw},
		"raw.gz, two streams":              {append(pack(t, "gzip", disk[:mib]), pack(t, "gzip", disk[mib:])...), Raw},
		"raw.xz, two streams":              {append(pack(t, "xz", disk[:mib]), pack(t, "xz", disk[mib:])...), Raw},
		"qcow2.gz":                         {pack(t, "gzip", toQCOW2(t, disk)), QCOW2},
		"vmdk.xz":                          {pack(t, "xz", stream), VMDK},
		"ova.gz":                           {pack(t, "gzip", ova), OVA},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t)
			staged, err := s.Import(t.Context(), "A", Request{Data: oddReader{bytes.NewReader(c.data)}, SHA256: sum(c.data), Size: int64(len(c.data))}, ignore)
			if err != nil {
				t.Fatal(err)
			}
			if staged.Format != c.format || staged.Size != 4*mib || staged.SHA256 != sum(disk) {
				t.Errorf("got %+v", staged)
			}
			onlyFiles(t, s, "A.raw")
			if got := mustRead(t, filepath.Join(s.dir, "A.raw")); !bytes.Equal(got, disk) {
				t.Error("the stored bytes differ")
			}
			if want := (Hints{CPUs: 3, MemoryBytes: 1536 * mib, Firmware: "uefi"}); c.format == OVA && staged.Hints != want {
				t.Errorf("OVA hints are %+v, want %+v", staged.Hints, want)
			}
		})
	}
}

// withSnapshot returns a valid qcow2 file with an internal snapshot, which makes the file's length
// not a multiple of the sector size.
func withSnapshot(t *testing.T, disk []byte) []byte {
	t.Helper()
	path := filepath.Join(t.TempDir(), "a.qcow2")
	if err := os.WriteFile(path, toQCOW2(t, disk), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("qemu-img", "snapshot", "-c", "s", path).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	b := mustRead(t, path)
	if len(b)%sector == 0 {
		t.Fatalf("file length %d is sector-aligned, want unaligned", len(b))
	}
	return b
}

// A raw disk that appears truncated is accepted if the format is explicitly raw. Otherwise it is
// rejected with advice to set that format.
func TestExplicitRawFormat(t *testing.T) {
	beyond := rawDisk(4 * mib)
	copy(beyond[446:], []byte{0x80, 0, 0, 0, 0x83, 0, 0, 0, 63, 0, 0, 0, 0, 64, 0, 0}) // 16,384 sectors
	beyond[510], beyond[511] = 0x55, 0xaa
	for name, data := range map[string][]byte{
		"partition extends beyond the disk": beyond,
		"unaligned length":                  rawDisk(4 * mib)[:4*mib-100],
	} {
		s := newStore(t)
		_, err := s.Import(t.Context(), "A", Request{Data: bytes.NewReader(data)}, ignore)
		if !errors.Is(err, ErrNotImage) || !strings.Contains(err.Error(), "set the format to raw") {
			t.Errorf("%s: %v", name, err)
		}
		staged, err := s.Import(t.Context(), "A", Request{Data: bytes.NewReader(data), Format: Raw}, ignore)
		if err != nil || staged.Size != 4*mib {
			t.Errorf("%s, with format raw: %+v, %v", name, staged, err)
		} else if got := mustRead(t, filepath.Join(s.dir, "A.raw")); !bytes.Equal(got[:len(data)], data) {
			t.Errorf("%s: the stored bytes differ", name)
		}
	}
}

// sparseTar returns a sparse tar archive in the old GNU format that contains disk.raw.
func sparseTar(t *testing.T, disk []byte) []byte {
	t.Helper()
	dir := t.TempDir()
	f, err := os.Create(filepath.Join(dir, "disk.raw"))
	if err != nil {
		t.Fatal(err)
	}
	w := &sparseWriter{f: f}
	if _, err := w.Write(disk); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(w.finish(), f.Close()); err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command("tar", "--format=oldgnu", "-Scf", "-", "-C", dir, "disk.raw").Output()
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// An OVA's disks are ordered as in the machine's descriptor, not as in the archive.
func TestOVADiskOrder(t *testing.T) {
	small, large := convert(t, rawDisk(2*mib), "vmdk", "-o", "subformat=streamOptimized"), convert(t, rawDisk(4*mib), "qcow2")
	ova := tarOf(t, entry{"web.ovf", ovf("a", "b")}, entry{"a", small}, entry{"b", large})
	s := newStore(t)
	g, err := s.Receive(t.Context(), Request{Data: bytes.NewReader(ova)}, ignore)
	if err != nil {
		t.Fatal(err)
	}
	if fmt.Sprint(g.Disks()) != fmt.Sprint([]int{4 * mib, 2 * mib}) {
		t.Errorf("got %v", g.Disks())
	}
	g.Close()
	onlyFiles(t, s)
	_, err = s.Import(t.Context(), "A", Request{Data: bytes.NewReader(ova)}, ignore)
	if !errors.Is(err, ErrNotImage) || !strings.Contains(err.Error(), "contains 2 disks") {
		t.Errorf("import as an image: got error %v", err)
	}
	onlyFiles(t, s)
}

// patch32 overwrites a 32-bit little-endian integer in a disk image's header.
func patch32(b []byte, at int, n uint32) []byte {
	return patch(b, at, binary.LittleEndian.AppendUint32(nil, n)...)
}

func patch64(b []byte, at int, n uint64) []byte {
	return patch(b, at, binary.LittleEndian.AppendUint64(nil, n)...)
}

func replaced(t *testing.T, b []byte, old, with string) []byte {
	t.Helper()
	if !bytes.Contains(b, []byte(old)) {
		t.Fatalf("%q not found", old)
	}
	return bytes.Replace(b, []byte(old), append([]byte(with), make([]byte, max(0, len(old)-len(with)))...)[:max(len(old), len(with))], 1)
}

// manyGrains returns a VMDK in which every grain directory entry points to the first grain table.
// If the grains argument is true, every entry of that table also points to the same grain (data
// block).
func manyGrains(t *testing.T, vmdk []byte, grains bool) []byte {
	t.Helper()
	h, err := parseVMDK(vmdk)
	if err != nil {
		t.Fatal(err)
	}
	b := bytes.Clone(vmdk)
	le := binary.LittleEndian
	first := le.Uint32(b[h.directory*vmdkSector:])
	entries := int(h.entries)
	for i := 0; grains && i < entries; i++ {
		le.PutUint32(b[int(first)*vmdkSector+4*i:], first)
	}
	// Append the directory and make it as large as the rest of the file.
	at := (len(b) + vmdkSector - 1) / vmdkSector
	tables := at * vmdkSector / 4
	b = append(b, make([]byte, at*vmdkSector-len(b)+4*tables)...)
	for i := range tables {
		le.PutUint32(b[at*vmdkSector+4*i:], first)
	}
	return patch64(patch64(b, 56, uint64(at)), 12, uint64(tables*entries)*h.grain)
}

// The output of qemu-img for a thoroughly corrupt file is not held in memory in full.
func TestToolOutputIsLimited(t *testing.T) {
	s := newStore(t, func(o *Options) { o.Tool = "sh" })
	out, err := s.qemuImg(t.Context(), []string{"-c", "yes 'qemu-img: wrong' | head -c 20000000 >&2; exit 1"}, nil, nil)
	if err == nil || len(out) != maxToolOutput {
		t.Errorf("captured %d bytes, error %v", len(out), err)
	}
	if err := explainTool("no", out, err); err.Error() != "no: wrong" {
		t.Errorf("got %q", err)
	}
}

func TestMalformedImages(t *testing.T) {
	disk := rawDisk(4 * mib)
	vmdk, stream := convert(t, disk, "vmdk"), convert(t, disk, "vmdk", "-o", "subformat=streamOptimized")
	vdi, vhdx := convert(t, disk, "vdi"), convert(t, disk, "vhdx")
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, bytes.Repeat([]byte("secret"), 100_000), 0o600); err != nil {
		t.Fatal(err)
	}
	// A descriptor that references a file on this server, which QEMU would open.
	elsewhere := "# Disk DescriptorFile\nversion=1\nCID=1\nparentCID=ffffffff\ncreateType=\"monolithicFlat\"\nRW 1024 FLAT \"" + secret + "\" 0\n"
	inside := bytes.Clone(vmdk)
	copy(inside[512:], append([]byte(elsewhere), make([]byte, 512)...))
	good := entry{"d.vmdk", stream}
	bomb := pack(t, "gzip", make([]byte, 64*mib))
	for name, c := range map[string]struct {
		data []byte
		says string
	}{
		"vmdk, magic only":                        {vmdk[:20], "truncated"},
		"vmdk, only a header":                     {vmdk[:512], "lists no extents"},
		"vmdk, truncated in the tables":           {vmdk[:66_000], "truncated"},
		"vmdk, truncated in the last grain":       {vmdk[:len(vmdk)-5000], "truncated"},
		"vmdk, zero capacity":                     {patch64(vmdk, 12, 0), "other files"},
		"vmdk, 2^63":                              {patch64(vmdk, 12, 1<<63), "at most"},
		"vmdk, -1":                                {patch64(vmdk, 12, 1<<64-1), "at most"},
		"vmdk, larger than the host disk":         {patch64(vmdk, 12, 1<<36), "truncated"},
		"vmdk, overstated capacity":               {patch64(vmdk, 12, 1<<20), ""},
		"vmdk, zero grain size":                   {patch64(vmdk, 20, 0), "damaged"},
		"vmdk, tables of 2^31":                    {patch32(vmdk, 44, 1<<31), "damaged"},
		"vmdk, directory out of range":            {patch64(vmdk, 56, 1<<40), "truncated"},
		"vmdk, directory offset overflows":        {patch64(vmdk, 56, 1<<63), "truncated"},
		"vmdk, repeated table":                    {manyGrains(t, vmdk, false), "too many tables or grains"},
		"vmdk, repeated grain":                    {manyGrains(t, vmdk, true), "too many tables or grains"},
		"vmdk, descriptor out of range":           {patch64(vmdk, 28, 1<<40), "part of a multi-file disk"},
		"vmdk, no descriptor":                     {patch64(vmdk, 28, 0), "part of a multi-file disk"},
		"vmdk, external extent":                   {inside, "monolithicFlat"},
		"vmdk, external extent and zero capacity": {patch64(inside, 12, 0), "other files"},
		"vmdk, flat extent":                       {replaced(t, vmdk, "8192 SPARSE", "8192 FLAT"), "other files"},
		"vmdk, has a parent":                      {replaced(t, vmdk, "parentCID=ffffffff", "parentCID=12345678"), "backing file"},
		"vmdk, has a parent file name":            {replaced(t, vmdk, "# Extent description", `parentFileNameHint="x"`), "backing file"},
		"vmdk, unsupported type":                  {replaced(t, vmdk, "monolithicSparse", "vmfsSparse"), "vmfsSparse"},
		"vmdk descriptor":                         {[]byte(elsewhere), "in other files"},
		"vmdk, stream, truncated":                 {stream[:len(stream)-40_000], "truncated"},
		"vmdk, stream, missing footer":            {patch64(stream, 56, vmdkAtEnd), "truncated"},
		"vdi, only a header":                      {vdi[:512], "truncated"},
		"vdi, half a header":                      {vdi[:200], "truncated"},
		"vdi, truncated":                          {vdi[:len(vdi)-5000], "truncated"},
		"vdi, differencing image":                 {patch32(vdi, 0x4c, 4), "difference"},
		"vdi, has a parent":                       {patch(vdi, 0x1b8, 1, 2, 3, 4), "vdi file is damaged"},
		"vdi, 2^63":                               {patch64(vdi, 0x170, 1<<63), "at most"},
		"vdi, larger than the host disk":          {patch64(vdi, 0x170, 1<<45), "no space"},
		"vdi, 2^31 blocks":                        {patch32(vdi, 0x184, 1<<31), "damaged"},
		"vdi, overstated block count":             {patch32(vdi, 0x184, 100), "truncated"},
		"vdi, zero block size":                    {patch32(vdi, 0x178, 0), "damaged"},
		"vdi, huge block map":                     {patch32(vdi, 0x180, 1<<22), "its block map"},
		"vdi, zero size":                          {patch64(vdi, 0x170, 0), "empty"},
		"vhdx, magic only":                        {vhdx[:64<<10], "damaged or truncated"},
		"vhdx, truncated":                         {vhdx[:11*mib], "damaged or truncated"},
		"vhdx, no headers":                        {patch(vhdx, 64<<10, make([]byte, 128<<10)...), "damaged or truncated"},
		"ova, no disk":                            {tarOf(t, entry{"a.ovf", ovf()}), "no disk"},
		"ova, missing disk":                       {tarOf(t, entry{"a.ovf", ovf("d.vmdk")}), "does not contain"},
		"ova, path traversal":                     {tarOf(t, entry{"a.ovf", ovf("../../d.vmdk")}, entry{"../../d.vmdk", stream}), "must not have a path"},
		"ova, absolute path":                      {tarOf(t, entry{"a.ovf", ovf(secret)}, entry{secret, stream}), "must not have a path"},
		"ova, disk named by a path":               {tarOf(t, entry{"a.ovf", ovf(secret)}, good), "does not contain"},
		"ova, duplicate file":                     {tarOf(t, entry{"a.ovf", ovf("d.vmdk")}, good, good), "twice"},
		"ova, two descriptors":                    {tarOf(t, entry{"a.ovf", ovf("d.vmdk")}, entry{"b.ovf", ovf("d.vmdk")}, good), "several"},
		"ova, descriptor is not XML":              {tarOf(t, entry{"a.ovf", []byte("hello")}, good), "parse OVA descriptor"},
		"ova, oversized descriptor":               {tarOf(t, entry{"a.ovf", make([]byte, 5*mib)}, good), "too large for a descriptor"},
		"ova, truncated":                          {tarOf(t, entry{"a.ovf", ovf("d.vmdk")}, good)[:100_000], "truncated"},
		"ova, wrong manifest":                     {tarOf(t, entry{"a.ovf", ovf("d.vmdk")}, manifest(entry{"d.vmdk", disk}), good), "manifest"},
		"ova, duplicate manifest entry":           {tarOf(t, entry{"a.ovf", ovf("d.vmdk")}, manifest(good, good), good), "twice"},
		"ova, manifest lists a missing file":      {tarOf(t, entry{"a.ovf", ovf("d.vmdk")}, manifest(entry{"e.vmdk", disk}), good), "is incomplete"},
		"ova, unknown manifest algorithm":         {tarOf(t, entry{"a.ovf", ovf("d.vmdk")}, entry{"a.mf", []byte("MD5(d.vmdk)= 00")}, good), "algorithm \"MD5\""},
		"ova, malformed manifest":                 {tarOf(t, entry{"a.ovf", ovf("d.vmdk")}, entry{"a.mf", []byte("hello")}, good), "malformed line in OVA manifest"},
		"ova, wrong SHA-512":                      {tarOf(t, entry{"a.ovf", ovf("d.vmdk")}, entry{"a.mf", fmt.Appendf(nil, "SHA512(d.vmdk)= %x", sha512.Sum512(disk))}, good), "manifest"},
		"tar of an unknown format":                {tarOf(t, entry{"disk.raw", make([]byte, mib)}), "neither qcow2"},
		"tar of a tar":                            {tarOf(t, entry{"disk.raw", tarOf(t, good)}), "holds an archive"},
		"tar, truncated":                          {tarOf(t, entry{"disk.raw", disk})[:mib], "truncated"},
		"tar of two disks":                        {tarOf(t, entry{"a.raw", disk}, entry{"b.raw", disk}), "no .ovf"},
		"ova in an ova":                           {tarOf(t, entry{"a.ovf", ovf("d.vmdk")}, entry{"d.vmdk", tarOf(t, good)}), "archive"},
		"ova, disk with external extent":          {tarOf(t, entry{"a.ovf", ovf("d.vmdk")}, entry{"d.vmdk", []byte(elsewhere)}), "in other files"},
		"ova, link":                               {link(t, secret), "not a regular file"},
		"gzip, truncated":                         {pack(t, "gzip", disk)[:1000], "gzip file is damaged or truncated"},
		"xz, truncated":                           {pack(t, "xz", disk)[:1000], "xz file is damaged or truncated"},
		"bzip2, truncated":                        {pack(t, "bzip2", disk)[:1000], "bzip2 file is damaged or truncated"},
		"gzip in gzip":                            {pack(t, "gzip", pack(t, "gzip", disk)), "compressed with gzip, not a disk"},
		"gzip with trailing data":                 {append(pack(t, "gzip", disk), "more"...), "gzip"},
		"gzip, empty":                             {pack(t, "gzip", nil), "empty"},
		"gzip bomb":                               {bomb, "no space"},
		"xz, huge window":                         {hugeWindowXZ(t, disk, 0), "window of more than 128 MiB"},
		"xz, huge window in a later block":        {hugeWindowXZ(t, disk, 2), "window of more than 128 MiB"},
		"zstd, huge window":                       {[]byte("\x28\xb5\x2f\xfd\x00\xff00000000"), "zstd"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t, func(o *Options) {
				o.Free = func(string) (uint64, uint64, error) { return 32 * mib, 48 * mib, nil }
			})
			_, err := s.Import(t.Context(), "A", Request{Data: bytes.NewReader(c.data), Format: formatOf(c.data)}, ignore)
			if err == nil || !errors.Is(err, ErrNotImage) && !errors.Is(err, ErrNoSpace) || !strings.Contains(err.Error(), c.says) {
				t.Errorf("got %v, want ErrNotImage or ErrNoSpace with %q", err, c.says)
			}
			if err != nil && (strings.Contains(err.Error(), "\n") || strings.Contains(err.Error(), ".part-")) {
				t.Errorf("error is not user-friendly: %q", err)
			}
			onlyFiles(t, s)
		})
	}
}

// formatOf returns the format to request when importing b. If b is the test's gzip bomb, formatOf
// returns Raw, so that the file passes format detection and reaches the size limit.
func formatOf(b []byte) Format {
	if len(b) > 60_000 && len(b) < 70_000 && b[0] == 0x1f {
		return Raw
	}
	return ""
}

// link returns an OVA whose disk is a symlink to a file outside the archive.
func link(t *testing.T, to string) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	if err := w.WriteHeader(&tar.Header{Name: "d.vmdk", Linkname: to, Typeflag: tar.TypeSymlink}); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// hugeWindowXZ returns an xz file in which the given block declares the largest possible window.
func hugeWindowXZ(t *testing.T, b []byte, block int) []byte {
	t.Helper()
	out := pack(t, "xz", b, "--block-size=1MiB")
	at := 0
	for range block + 1 {
		i := bytes.Index(out[at:], []byte{0x21, 1, 0x16}) // LZMA2 with 8 MiB
		if i < 0 {
			t.Fatalf("block %d not found", block)
		}
		at += i + 3
	}
	huge := patch(out, at-1, 40)
	for start := at - 5; ; start-- { // The header starts with its size, and ends with its checksum.
		end := start + 4*int(out[start])
		if end > at && crc32.ChecksumIEEE(out[start:end]) == binary.LittleEndian.Uint32(out[end:]) {
			binary.LittleEndian.PutUint32(huge[end:], crc32.ChecksumIEEE(huge[start:end]))
			return huge
		}
	}
}

// Every block and stream of an xz file is read, regardless of the options that the compressor used.
func TestXZStreams(t *testing.T) {
	disk := rawDisk(4 * mib)
	for _, args := range [][]string{
		{"-0"},
		{"--block-size=1MiB"},
		{"--block-size=1000001", "--check=none"},
		{"--check=crc32", "-T2", "--block-size=700KiB"},
		{"--check=sha256", "--block-list=1,70000,3,0"},
		{"--lzma2=preset=6,dict=64KiB,lc=0,lp=2"},
	} {
		packed := pack(t, "xz", disk, args...)
		for name, data := range map[string][]byte{"one": packed, "two": append(bytes.Clone(packed), packed...), "padded": append(append(bytes.Clone(packed), make([]byte, 8)...), packed...)} {
			want := disk
			if name != "one" {
				want = slices.Concat(disk, disk)
			}
			expectXZ(t, fmt.Sprint(args, name), oddReader{bytes.NewReader(data)}, want)
		}
	}
	small := pack(t, "xz", []byte("x"))
	expectXZ(t, "EOF with the last stream", iotest.DataErrReader(bytes.NewReader(slices.Concat(small, small))), []byte("xx"))
}

func expectXZ(t *testing.T, what string, packed io.Reader, want []byte) {
	t.Helper()
	r, _, err := openXZ(nil, packed)
	var got []byte
	if err == nil {
		got, err = io.ReadAll(r)
	}
	if err != nil || !bytes.Equal(got, want) {
		t.Errorf("%s: read %d of %d bytes: %v", what, len(got), len(want), err)
	}
}

// TestDamagedFormats imports randomly corrupted files. An import may succeed or fail, but must not
// panic or leave files behind after an error.
func TestDamagedFormats(t *testing.T) {
	disk := rawDisk(2 * mib)
	stream := convert(t, disk, "vmdk", "-o", "subformat=streamOptimized")
	for name, good := range map[string][]byte{
		"vmdk": convert(t, disk, "vmdk"), "stream": stream, "vdi": convert(t, disk, "vdi"), "vhdx": convert(t, disk, "vhdx"),
		"ova": tarOf(t, entry{"a.ovf", ovf("d.vmdk")}, entry{"d.vmdk", stream}),
	} {
		for seed := range uint64(6) {
			r := rand.New(rand.NewPCG(seed, 2))
			bad := bytes.Clone(good)
			for range 1 + r.IntN(20) {
				bad[r.IntN(min(len(bad), 300_000))] = byte(r.Uint32())
			}
			s := newStore(t)
			if _, err := s.Import(t.Context(), "A", Request{Data: bytes.NewReader(bad)}, ignore); err != nil {
				t.Logf("%s %d: %v", name, seed, err)
				onlyFiles(t, s)
			} else {
				onlyFiles(t, s, "A.raw")
			}
		}
	}
}

// A plain HTTP download requires a checksum.
func TestDownloadOverHTTP(t *testing.T) {
	packed := pack(t, "gzip", rawDisk(2*mib))
	plain := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(packed) }))
	defer plain.Close()
	s := newStore(t, func(o *Options) { o.HTTP = plain.Client() })
	defer plain.Client().CloseIdleConnections()
	_, err := s.Import(t.Context(), "A", Request{URL: plain.URL + "/a.gz"}, ignore)
	if !errors.Is(err, ErrNotImage) || !strings.Contains(err.Error(), "--sha256") {
		t.Errorf("without a checksum: %v", err)
	}
	if _, err = s.Import(t.Context(), "A", Request{URL: plain.URL + "/a.gz", SHA256: sum(nil)}, ignore); !errors.Is(err, ErrChecksum) {
		t.Errorf("with a wrong checksum: %v", err)
	}
	onlyFiles(t, s)
	if _, err = s.Import(t.Context(), "A", Request{URL: plain.URL + "/a.gz", SHA256: sum(packed)}, ignore); err != nil {
		t.Errorf("with the correct checksum: %v", err)
	}
}

func FuzzFormats(f *testing.F) {
	var small bytes.Buffer
	z := gzip.NewWriter(&small)
	_, _ = z.Write([]byte("hello"))
	_ = z.Close()
	f.Add(small.Bytes())
	f.Add(append([]byte("KDMV\x01\x00\x00\x00"), make([]byte, 2000)...))
	f.Add(append(make([]byte, 0x40), "\x7f\x10\xda\xbe"...))
	f.Add(tarOf(f, entry{"a.ovf", ovf("d.vmdk")}, entry{"d.vmdk", []byte("KDMV")}))
	f.Add(ovf("d.vmdk"))
	f.Add(pack(f, "xz", ovf("d.vmdk"), "--check=none", "--lzma2=dict=4KiB"))
	f.Add([]byte("\xfd7zXZ\x00\x00\x04\xe6\xd6\xb4\x46\x02\x00\x21\x01\x16\x00\x00\x00????\x01\x00\x00?\x00\x00\x00\x00????????\x00\x01\x05\x01"))
	f.Fuzz(func(t *testing.T, b []byte) {
		r, size := bytes.NewReader(b), int64(len(b))
		if n, err := checkVMDK(r, size); err == nil && (n == 0 || n > MaxSize) {
			t.Errorf("vmdk: accepted size %d", n)
		}
		if n, err := checkVDI(r, size); err == nil && (n == 0 || n > MaxSize) {
			t.Errorf("vdi: accepted size %d", n)
		}
		if held, err := readOVA(t.Context(), r, size); err == nil {
			for _, d := range held.disks {
				if d.off < 0 || d.size < 0 || d.off+d.size > size || d.virtual < 0 || d.virtual > MaxSize {
					t.Errorf("ova: accepted disk %+v in a file of %d bytes", d, size)
				}
			}
		}
		_, _ = holdsOneFile(r, size)
		_, _ = parseOVF(b, map[string]section{"d.vmdk": {0, size}}, r)
		if z, _, err := openXZ(nil, oddReader{r}); err == nil {
			_, _ = io.CopyN(io.Discard, z, mib)
		}
		_ = checkDescriptorText(string(b))
	})
}
