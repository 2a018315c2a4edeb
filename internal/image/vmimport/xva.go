package vmimport

import (
	"archive/tar"
	"cmp"
	"context"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/parselimit"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xl"
	"github.com/argon-cluster/argon/internal/image"
)

// This file reads the XVA exports of XenServer and XCP-ng. An XVA is a tar archive: the file ova.xml,
// and then one directory of numbered chunks for each disk. A checksum file follows each chunk. See
// ocaml/xapi/stream_vdi.ml in the XAPI project.

const xvaMetadata = "ova.xml"

var errTruncatedXVA = errors.New("the XVA is truncated: export or copy it again")

func (m *Machine) xva(ctx context.Context, from io.Reader) error {
	err := m.unpackXVA(ctx, tar.NewReader(from))
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) {
		return errTruncatedXVA
	}
	return err
}

func (m *Machine) unpackXVA(ctx context.Context, archive *tar.Reader) error {
	if _, err := archive.Next(); err != nil {
		return err
	}
	defined, err := m.convert(argonv1.DefinitionFormat_DEFINITION_FORMAT_XVA, archive, nil)
	if err != nil {
		return err
	}
	incomplete := map[string]*xvaDisk{}
	for _, d := range defined {
		raw, err := m.addRaw(d.GetSource())
		if err != nil {
			return err
		}
		incomplete[d.GetSource()] = &xvaDisk{file: raw, size: int64(d.GetSizeBytes())}
	}
	for len(incomplete) > 0 { // An export always includes the last chunk of each disk.
		h, err := archive.Next()
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		name := path.Dir(h.Name)
		if disk := incomplete[name]; disk != nil && h.Typeflag == tar.TypeReg {
			if err := disk.readChunk(archive, h); err != nil {
				return fmt.Errorf("chunk %.60q: %w", h.Name, err)
			}
			if disk.offset == disk.size {
				delete(incomplete, name)
			}
		}
	}
	return nil
}

// xvaDisk is a disk that is being unpacked.
type xvaDisk struct {
	file         *os.File
	size, offset int64
	// next is the number of the next chunk. Each skipped number stands for as many zeros as the first
	// chunk has bytes. A number is not an offset, because an export may contain empty chunks.
	next, firstBytes int64
}

// maxXVAChunk limits the size of a chunk, which is normally 1 MiB.
const maxXVAChunk = 64 << 20

// readChunk copies the archive's current file to the disk, and verifies the checksum after it.
func (d *xvaDisk) readChunk(archive *tar.Reader, h *tar.Header) error {
	n, err := strconv.ParseInt(path.Base(h.Name), 10, 32)
	if err != nil || n < d.next || d.next == 0 && n != 0 {
		return errors.New("the chunks are out of order")
	}
	if n == 0 {
		d.firstBytes = h.Size
	}
	d.offset += (n - d.next) * d.firstBytes
	if h.Size > maxXVAChunk || d.offset+h.Size > d.size {
		return errors.New("the chunk is too large or beyond the end of its disk")
	}
	sums := map[string]hash.Hash{h.Name + ".checksum": sha1.New(), h.Name + ".xxhash": xxhash.New()}
	if _, err := io.Copy(io.MultiWriter(io.NewOffsetWriter(d.file, d.offset), sums[h.Name+".checksum"],
		sums[h.Name+".xxhash"]), archive); err != nil {
		return err
	}
	d.next, d.offset = n+1, d.offset+h.Size
	if h, err = archive.Next(); err != nil {
		return err
	}
	want, err := io.ReadAll(io.LimitReader(archive, 64))
	sum := sums[h.Name]
	if err == nil && (sum == nil || !strings.EqualFold(hex.EncodeToString(sum.Sum(nil)), strings.TrimSpace(string(want)))) {
		return errors.New("the checksum is missing or wrong: the XVA is damaged")
	}
	return cmp.Or(err, d.file.Truncate(d.offset))
}

// xmlrpcValue is a value in ova.xml.
type xmlrpcValue struct {
	Text    string `xml:",chardata"`
	Typed   string `xml:",any"`
	Members []struct {
		Name  string      `xml:"name"`
		Value xmlrpcValue `xml:"value"`
	} `xml:"struct>member"`
	Items []xmlrpcValue `xml:"array>data>value"`
}

func (v xmlrpcValue) member(name string) xmlrpcValue {
	for _, m := range v.Members {
		if m.Name == name {
			return m.Value
		}
	}
	return xmlrpcValue{}
}

func (v xmlrpcValue) String() string         { return strings.TrimSpace(cmp.Or(v.Typed, v.Text)) }
func (v xmlrpcValue) get(name string) string { return v.member(name).String() }
func (v xmlrpcValue) is(name string) bool    { return v.get(name) == "1" || v.get(name) == "true" }

func (v xmlrpcValue) number(name string) uint64 {
	n, _ := strconv.ParseUint(v.get(name), 10, 62)
	return n
}

// xvaObjects holds the XAPI objects of an export by their references.
type xvaObjects map[string]xmlrpcValue

// devices returns the objects that a list refers to, sorted by their position in the machine.
func (o xvaObjects) devices(list xmlrpcValue, position string) (devices []xmlrpcValue) {
	for _, ref := range list.Items[:min(len(list.Items), maxDevices+1)] {
		devices = append(devices, o[ref.String()])
	}
	slices.SortStableFunc(devices, func(a, b xmlrpcValue) int { return cmp.Compare(a.number(position), b.number(position)) })
	return devices
}

// readXVA sets m.Spec from ova.xml, and returns the disks.
func (m *Machine) readXVA(text []byte) ([]*definedDisk, error) {
	var root xmlrpcValue
	if err := parselimit.UnmarshalXML(text, &root); err != nil {
		return nil, fmt.Errorf("parse %s: %w", xvaMetadata, err)
	}
	objects := xvaObjects{}
	var machines []xmlrpcValue
	for _, o := range root.member("objects").Items {
		if objects[o.get("id")] = o.member("snapshot"); o.get("class") == "VM" {
			machines = append(machines, o.member("snapshot"))
		}
	}
	if len(machines) > 1 {
		machines = slices.DeleteFunc(machines, func(vm xmlrpcValue) bool { return vm.is("is_a_snapshot") })
		m.note("snapshots are not imported")
	}
	if len(machines) != 1 {
		return nil, fmt.Errorf("the XVA describes %d machines (want 1)", len(machines))
	}
	if err := m.applyXVA(machines[0], objects); err != nil {
		return nil, err
	}
	return m.xvaDisks(machines[0], objects)
}

func (m *Machine) applyXVA(vm xmlrpcValue, objects xvaObjects) error {
	h := sourceConfig{
		cpus: vm.number("VCPUs_at_startup"), memoryBytes: cmp.Or(vm.number("memory_dynamic_max"), vm.number("memory_static_max")),
		uefi: vm.member("HVM_boot_params").get("firmware") == "uefi",
	}
	h.SecureBoot, h.TPM = vm.member("platform").is("secureboot"), h.uefi && len(vm.member("VTPMs").Items) > 0
	for _, vif := range objects.devices(vm.member("VIFs"), "device") {
		h.macs = append(h.macs, vif.get("MAC"))
	}
	if vm.get("power_state") == "Suspended" {
		m.note("the suspended machine's memory is not imported")
	}
	switch kind := vm.get("domain_type"); {
	case kind == "hvm" || vm.get("HVM_boot_policy") != "":
		return m.applyXen(h, "hvm")
	case kind == "pvh":
		return m.applyXen(h, kind)
	}
	if m.note(pygrubNote); vm.get("domarch") == "x32" {
		m.note("the guest has a 32-bit PV kernel, which Xen no longer runs: install a 64-bit kernel")
	}
	err := m.applyXen(h, "pv")
	m.keepCommandLine(vm.get("PV_args"))
	return err
}

func (m *Machine) xvaDisks(vm xmlrpcValue, objects xvaObjects) (disks []*definedDisk, err error) {
	for _, vbd := range objects.devices(vm.member("VBDs"), "userdevice") {
		ref := vbd.get("VDI")
		size := objects[ref].number("virtual_size")
		switch {
		case vbd.is("empty"):
		case vbd.get("type") != "Disk":
			m.note("removable medium %.200q is not imported", objects[ref].get("name_label"))
		case size == 0 || size > image.MaxSize || slices.ContainsFunc(disks, func(d *definedDisk) bool { return d.GetSource() == ref }):
			return nil, fmt.Errorf("disk %.40q is a duplicate or has an invalid size", ref)
		default:
			if position := vbd.number("userdevice"); position != uint64(len(disks)) {
				m.note("the disk in position %d becomes %s: update the guest's fstab, unless it uses UUIDs",
					position, xl.DiskName(len(disks)))
			}
			disks = append(disks, &definedDisk{Source: ref, Raw: true, SizeBytes: size})
		}
	}
	if len(disks) == 0 {
		return nil, errors.New("the XVA has no disk")
	}
	return disks, nil
}
