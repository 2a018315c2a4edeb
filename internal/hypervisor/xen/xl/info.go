package xl

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Info describes the hypervisor and its host.
type Info struct {
	Version, Scheduler string
	CPUs               uint32
	// FreeBytes is the memory that no domain uses.
	FreeBytes uint64
	// PV and HVM report which kinds of domain the host can run. HVM includes PVH.
	PV, HVM bool
	// Shadow is true if Xen was built with shadow paging. Without it, Xen cannot track the pages that a
	// PV domain writes.
	Shadow bool
	// FixedDom0Memory is false if dom0 was booted with all of the host's memory.
	FixedDom0Memory bool
}

// ReadInfo runs `xl info`.
func ReadInfo(ctx context.Context) (Info, error) {
	p, err := Start(ctx, nil, "info")
	if err == nil {
		err = p.Wait()
	}
	if err != nil {
		return Info{}, err
	}
	return parseInfo(p.stdout.String())
}

func parseInfo(output string) (Info, error) {
	fields := map[string]string{}
	for line := range strings.Lines(output) {
		key, value, _ := strings.Cut(line, ":")
		fields[strings.TrimSpace(key)] = strings.TrimSpace(value)
	}
	cpus, cpusErr := strconv.ParseUint(fields["nr_cpus"], 10, 32)
	freeMiB, freeErr := strconv.ParseUint(fields["free_memory"], 10, 40)
	if err := cmp.Or(cpusErr, freeErr); err != nil {
		return Info{}, fmt.Errorf("parse the output of xl info: %w", err)
	}
	has := func(capability string) bool { return slices.Contains(strings.Fields(fields["virt_caps"]), capability) }
	return Info{
		Version: fields["xen_version"], Scheduler: fields["xen_scheduler"], CPUs: uint32(cpus), FreeBytes: freeMiB << 20,
		PV: has("pv"), HVM: has("hvm") && (has("hap") || has("shadow")), Shadow: has("shadow"),
		FixedDom0Memory: strings.Contains(fields["xen_commandline"], "dom0_mem="),
	}, nil
}
