package vmimport

import (
	"bytes"
	"fmt"
	"io"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

const (
	// MaxDefinition is the size limit of a machine definition, in bytes.
	MaxDefinition = 1 << 20
	// maxDevices limits the number of disks, the number of NICs and the number of import notes for
	// one machine definition.
	maxDevices = 256
)

// A Converter converts a machine definition, as [Convert] does.
type Converter func(*argonv1.ConvertMachineDefinitionRequest) (*argonv1.ConvertMachineDefinitionResponse, error)

// Convert converts an untrusted machine definition. It does no I/O, but a server must limit its time
// and memory. Every error means that the request is invalid.
func Convert(req *argonv1.ConvertMachineDefinitionRequest) (*argonv1.ConvertMachineDefinitionResponse, error) {
	if len(req.GetDefinition()) > MaxDefinition {
		return nil, fmt.Errorf("the machine definition is larger than %d bytes", MaxDefinition)
	}
	m := newMachine()
	disks, err := m.parse(req)
	if err != nil {
		return nil, err
	}
	if len(disks) > maxDevices || len(m.Spec.GetNetworks()) > maxDevices {
		return nil, errTooManyDevices
	}
	if !hardware.IsQEMUPC(m.Spec.GetModel()) {
		m.Spec.SystemUuid = ""
	}
	res := &argonv1.ConvertMachineDefinitionResponse{Spec: m.Spec, Disks: disks}
	for _, note := range m.Notes[:min(len(m.Notes), maxDevices)] {
		res.Notes = append(res.Notes, strings.ToValidUTF8(note, "?"))
	}
	if n := len(m.Notes) - maxDevices; n > 0 {
		res.Notes = append(res.Notes, fmt.Sprintf("%d more notes are omitted", n))
	}
	return res, nil
}

var errTooManyDevices = fmt.Errorf("the machine definition has more than %d disks or NICs", maxDevices)

type definedDisk = argonv1.ConvertMachineDefinitionResponse_Disk

// parse sets m.Spec and m.Notes from a definition, and returns its disks.
func (m *Machine) parse(req *argonv1.ConvertMachineDefinitionRequest) (disks []*definedDisk, err error) {
	switch text := req.GetDefinition(); req.GetFormat() {
	case argonv1.DefinitionFormat_DEFINITION_FORMAT_LIBVIRT:
		elements, err := m.readDomain(text)
		for _, d := range elements {
			disks = append(disks, &definedDisk{
				Source: sourceOf(d), Raw: d.first("driver").attr("type") == "raw",
				BackingSource: sourceOf(d.first("backingStore")),
			})
		}
		return disks, err
	case argonv1.DefinitionFormat_DEFINITION_FORMAT_PROXMOX:
		names, err := proxmoxDisks(string(text), req.GetDisks())
		if err != nil {
			return nil, err
		}
		for _, name := range m.readProxmox(string(text), names) {
			disks = append(disks, &definedDisk{Source: name})
		}
		return disks, nil
	case argonv1.DefinitionFormat_DEFINITION_FORMAT_PROXMOX_CONTAINER:
		return nil, m.readProxmoxContainer(string(text))
	case argonv1.DefinitionFormat_DEFINITION_FORMAT_XL:
		return m.readXL(string(text))
	case argonv1.DefinitionFormat_DEFINITION_FORMAT_XVA:
		return m.readXVA(text)
	case argonv1.DefinitionFormat_DEFINITION_FORMAT_INCUS:
		return nil, m.readIncusIndex(bytes.NewReader(text))
	}
	return nil, fmt.Errorf("unsupported definition format %v", req.GetFormat())
}

// convert converts a definition with m.converter, applies the result, and returns the disks.
func (m *Machine) convert(format argonv1.DefinitionFormat, from io.Reader, disks []string) ([]*definedDisk, error) {
	// read one byte too many, so that the converter rejects an oversized definition
	text, err := io.ReadAll(io.LimitReader(from, MaxDefinition+1))
	if err != nil {
		return nil, err
	}
	res, err := m.converter(&argonv1.ConvertMachineDefinitionRequest{Format: format, Definition: text, Disks: disks})
	if err != nil {
		return nil, err
	}
	m.Spec, m.Notes = res.GetSpec(), append(m.Notes, res.GetNotes()...)
	return res.GetDisks(), nil
}
