package vmimport

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/parselimit"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/vmimport/chain"
)

// This file reads machines exported by `incus export` and `lxc export`.

// incusFolder is the directory that contains all of the archive's files.
const incusFolder = "backup/"

func (m *Machine) incus(ctx context.Context, f *chain.File, from io.Reader) error {
	for archive := tar.NewReader(from); ; {
		h, err := archive.Next()
		switch {
		case errors.Is(err, io.EOF) && len(m.Uploads) == 0:
			return errors.New("the export contains no VM disk")
		case errors.Is(err, io.EOF):
			_, err := io.Copy(io.Discard, from) // read on to verify the compression checksum
			return err
		case err != nil:
			return fmt.Errorf("the export is damaged or truncated: %w", err)
		case h.Name == incusFolder+"index.yaml":
			_, err = m.convert(argonv1.DefinitionFormat_DEFINITION_FORMAT_INCUS, archive, nil)
			if err == nil && record.IsSystemContainer(m.Spec) {
				m.addRootArchive(f, incusFolder+"container/rootfs")
				return nil
			}
		case h.Name == incusFolder+"virtual-machine.img":
			err = m.unpackIncusDisk(ctx, archive)
		}
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
	}
}

func (m *Machine) unpackIncusDisk(ctx context.Context, from io.Reader) error {
	raw, err := m.addRaw("root disk")
	if err != nil {
		return err
	}
	if err := image.WriteSparse(ctx, raw, from); err != nil {
		return fmt.Errorf("unpack disk: %w", err)
	}
	return nil
}

// incusInstance is an instance's configuration with its profiles expanded.
type incusInstance struct {
	Architecture string                       `json:"architecture"`
	Config       map[string]string            `json:"expanded_config"`
	Devices      map[string]map[string]string `json:"expanded_devices"`
}

func (m *Machine) readIncusIndex(from io.Reader) error {
	var index struct {
		Type      string
		Optimized bool
		Snapshots []string
		Config    struct{ Container, Instance *incusInstance }
	}
	text, err := io.ReadAll(from)
	switch err := cmp.Or(err, parselimit.UnmarshalYAML(text, &index)); {
	case err != nil:
		return fmt.Errorf("parse export index: %w", err)
	case index.Type != "virtual-machine" && index.Type != "container":
		return errors.New("the export is neither a virtual machine nor a container")
	case index.Optimized:
		return errors.New("the export is specific to its storage driver: export it without --optimized-storage")
	}
	instance := cmp.Or(index.Config.Container, index.Config.Instance, &incusInstance{})
	if len(index.Snapshots) > 0 {
		m.note("the snapshots are not imported")
	}
	if index.Type == "container" {
		return m.applyIncusContainer(instance)
	}
	m.applyIncus(instance)
	return m.applyArchitecture(instance.Architecture)
}

func (m *Machine) applyIncus(i *incusInstance) {
	memory, _ := humanize.ParseBytes(i.Config["limits.memory"])
	h := sourceConfig{cpus: incusCPUs(i.Config["limits.cpu"]), memoryBytes: cmp.Or(memory, 1<<30), uefi: i.Config["security.csm"] != "true"}
	h.uuid = i.Config["volatile.uuid"]
	h.Q35, h.NIC, h.SecureBoot = true, "virtio", i.Config["security.secureboot"] != "false"
	h.LocalTime = strings.HasPrefix(strings.ToLower(i.Config["image.os"]), "windows")
	h.HyperV = h.LocalTime
	for _, name := range slices.SortedFunc(maps.Keys(i.Devices), compareNumbered) {
		switch d := i.Devices[name]; {
		case d["type"] == "nic":
			h.macs = append(h.macs, cmp.Or(d["hwaddr"], i.Config["volatile."+name+".hwaddr"]))
		case d["type"] == "tpm":
			h.TPM = true
		case d["type"] == "disk" && d["path"] == "/":
			h.Bus = cmp.Or(d["io.bus"], "virtio-scsi")
		default:
			m.note("device %.60q is not imported", name)
		}
	}
	m.applyConfig(h)
}

// incusCPUs parses a vCPU count, or counts the CPUs in a list such as "0-2,5".
func incusCPUs(text string) (n uint64) {
	if !strings.ContainsAny(text, ",-") {
		return number(text)
	}
	for some := range strings.SplitSeq(text, ",") {
		first, last, _ := strings.Cut(some, "-")
		n += 1 + max(number(first), number(last)) - number(first)
	}
	return n
}
