package qemu

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file asks QEMU which machine types and CPU features it supports.

const (
	// supportTimeout bounds the query, which normally takes 100 ms.
	supportTimeout = time.Minute
	// maxMachineVersions limits the reported versions to those of about six years, for which QEMU keeps them.
	maxMachineVersions = 18
)

// supportQueries is a complete QMP session. The expansion of "host" has only the features that allow live
// migration.
const supportQueries = `{"execute": "qmp_capabilities"}
{"execute": "query-machines"}
{"execute": "query-cpu-model-expansion", "arguments": {"type": "full", "model": {"name": "host"}}}
{"execute": "quit"}
`

func (h *Hypervisor) querySupport(ctx context.Context, path string, a hypervisor.Acceleration) (*argonv1.QemuSupport, error) {
	ctx, cancel := context.WithTimeout(ctx, supportTimeout)
	defer cancel()
	cmd := probeCommand(ctx, h.probeUser(), path,
		"-nodefaults", "-no-user-config", "-display", "none", "-machine", "none", "-accel", string(a), "-qmp", "stdio")
	var log bytes.Buffer
	cmd.Stdin, cmd.Stderr = strings.NewReader(supportQueries), &log
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("query machine types and CPU features: %w", lastLine(log.Bytes(), err))
	}
	support := parseSupport(out)
	if a != hypervisor.KVM { // QEMU 7.2 has described the emulator's CPU.
		support.CpuVendor, support.CpuFeatures = "", nil
	}
	return support, nil
}

// parseSupport parses the replies to supportQueries, and recognizes each by its shape.
func parseSupport(replies []byte) *argonv1.QemuSupport {
	support := &argonv1.QemuSupport{HardwareRevision: record.HardwareRevision}
	for line := range bytes.Lines(replies) {
		var machines struct{ Return []struct{ Name string } }
		var cpu struct {
			Return struct {
				Model struct{ Props map[string]any }
			}
		}
		if json.Unmarshal(line, &machines) == nil {
			for _, m := range machines.Return {
				if version := record.MachineVersion(m.Name); version != "" && strings.HasPrefix(m.Name, "pc-q35-") {
					support.MachineVersions = append(support.MachineVersions, version)
				}
			}
		} else if json.Unmarshal(line, &cpu) == nil && cpu.Return.Model.Props != nil {
			props := cpu.Return.Model.Props
			support.CpuVendor, _ = props["vendor"].(string)
			support.CpuFeatures = slices.DeleteFunc(record.ReportedCPUFeatures(), func(f string) bool {
				return props[f] != true
			})
		}
	}
	slices.SortFunc(support.MachineVersions, func(a, b string) int { return record.VersionRank(b) - record.VersionRank(a) })
	support.MachineVersions = support.MachineVersions[:min(len(support.MachineVersions), maxMachineVersions)]
	return support
}
