package xen

import (
	"bytes"
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/install"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/fence"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/hypercall"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xl"
)

// This file detects what a Xen host supports.

// IsDom0 reports whether this process runs as root in Xen's control domain.
func IsDom0() bool {
	text, _ := os.ReadFile("/proc/xen/capabilities")
	return os.Geteuid() == 0 && runtime.GOARCH == "amd64" && bytes.Contains(text, []byte("control_d"))
}

// prepareHost loads the kernel modules for domains, and returns an error if dom0 is not set up for
// them.
func prepareHost(ctx context.Context, info xl.Info) error {
	if !info.FixedDom0Memory {
		return errors.New("dom0 has all of the host's memory: boot Xen with the dom0_mem option")
	}
	for _, args := range [][]string{{"nbd", "max_part=0"}, {"-a", "xen-blkback", "xen-netback"}} {
		if out, err := exec.CommandContext(ctx, "modprobe", args...).CombinedOutput(); err != nil {
			return fmt.Errorf("modprobe %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(out))
		}
	}
	// A partition scan would parse a guest's disk in dom0's kernel, and block on a migration's target.
	if text, err := os.ReadFile("/sys/module/nbd/parameters/max_part"); err != nil || strings.TrimSpace(string(text)) != "0" {
		return errors.New("the nbd kernel module scans for partitions: load it with max_part=0")
	}
	return nil
}

//go:embed device-model.sh
var deviceModelScript string

func (h *Hypervisor) deviceModelPath() string {
	return filepath.Join(h.opts.HelperDir, "xen-device-model")
}

func (h *Hypervisor) writeDeviceModel() error {
	script := strings.ReplaceAll(deviceModelScript, "@QEMU@", install.XenDeviceModel)
	if text, _ := os.ReadFile(h.deviceModelPath()); string(text) == script {
		return nil // A shim may be about to run it.
	}
	return os.WriteFile(h.deviceModelPath(), []byte(script), 0o700)
}

// Supports reports whether this host can run domains in the given mode.
func (h *Hypervisor) Supports(mode argonv1.XenMode) bool {
	_, missing := os.Stat(cmp.Or(xl.BootLoader(mode), install.XenDeviceModel))
	switch mode {
	case hardware.XenPV:
		return h.info.PV && missing == nil
	case hardware.XenPVH:
		return h.info.HVM && missing == nil
	}
	_, noUser := user.Lookup(install.XenDeviceModelUser)
	return mode == hardware.XenHVM && h.info.HVM && missing == nil && noUser == nil
}

// domainMemory returns the memory of Argon's domains and of all other domains, in bytes.
func (h *Hypervisor) domainMemory() (own, others uint64, err error) {
	domains, err := h.xen.Domains()
	for _, d := range domains {
		if fence.Managed(d) {
			own += d.MemoryBytes
		} else {
			others += d.MemoryBytes
		}
	}
	return own, others, err
}

// Advertise implements hypervisor.Advertiser. Dom0 sees only its own share of the host, so the CPUs
// and the memory for domains are added here.
func (h *Hypervisor) Advertise(s *argonv1.Server) error {
	const granularity = 16 << 20 // This keeps small changes out of the catalog.
	own, others, err := h.domainMemory()
	if err != nil {
		return err
	}
	for _, mode := range []argonv1.XenMode{hardware.XenPV, hardware.XenPVH, hardware.XenHVM} {
		record.SetCapability(s, hardware.XenCapability(mode), h.Supports(mode))
	}
	s.Capacity.Cpus = h.info.CPUs
	s.Capacity.XenMemoryBytes = max(1, (h.usableBytes-min(h.usableBytes, others))/granularity) * granularity
	s.Capacity.MemoryBytes += s.Capacity.XenMemoryBytes
	s.Used.MemoryBytes += own
	return nil
}

// StartFence starts to fence this host's domains, and returns the function for
// supervisor.Options.OnFence. That function is nil on a host without Xen. It is also nil after a
// failure, which is logged; New then fails too.
func StartFence(ctx context.Context, log *slog.Logger) (setDeadlines func(map[string]time.Duration), stop func()) {
	if !IsDom0() {
		return nil, func() {}
	}
	f, err := fence.Start(ctx, log)
	if err != nil {
		log.Error("this server cannot run Xen domains", "err", err)
		return nil, func() {}
	}
	return f.SetDeadlines, f.Close
}

// Usage implements hypervisor.Accountant.
func (h *Hypervisor) Usage(ctx context.Context) (map[string]cgroup.Usage, error) {
	ids, err := h.List(ctx)
	domains, domainsErr := h.xen.Domains()
	used := map[string]cgroup.Usage{}
	for _, id := range ids {
		uuid := uuidOf(id)
		if i := slices.IndexFunc(domains, func(d hypercall.Domain) bool { return d.UUID == uuid }); i >= 0 {
			used[id] = cgroup.Usage{CPU: domains[i].CPU, MemoryBytes: domains[i].MemoryBytes}
		}
	}
	return used, cmp.Or(err, domainsErr)
}
